//! Finds keys that take about half of the work from the owner of a range, so that few commits need
//! both halves.
//!
//! | candidate | suits |
//! |---|---|
//! | the upper half of one index, with the keys that its requests have in the others | tenants, and tables whose writes change no index |
//! | half of the stripes of all written tables | serial keys, and rows with their index entries |

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Key, KeySet, Span, Stripes, TableKey};

use super::sample::{Drawn, LEAST_EVIDENCE, Request, Sample};
use super::stretches::Points;
use crate::meter::section;

/// A division is worth its commits across ranges if neither half has more of the work.
const MAX_SHARE: f64 = 0.8;
/// So many of the most used indexes are tried.
const ANCHORS: usize = 3;
/// How far a bound may be from the middle of an index. The wider one finds that between few
/// tenants.
const SLACKS: [f64; 2] = [0.05, 0.2];
/// Schema changes and table locks involve all ranges of a table.
const DIVIDED_TABLE_COST: f64 = 1.2;
/// So does every scan of a striped one.
const STRIPES_COST: f64 = 1.3;
/// A key is hot if more than this share of the requests have it.
const HOT_SHARE: f64 = 0.02;

/// The best half of the keys `own`, of those that `is_possible` accepts.
pub(super) fn half_of(
    sample: &Sample,
    own: &KeySet,
    is_possible: impl Fn(&KeySet) -> bool,
) -> Option<KeySet> {
    let [older, newer] = sample.halves();
    if newer.len() < LEAST_EVIDENCE {
        return None;
    }
    let mut medians = Vec::new();
    for anchor in anchors(&older) {
        let keys: Points = older.iter().filter_map(|drawn| weighed(drawn, anchor)).collect();
        medians.extend(
            SLACKS
                .iter()
                .filter_map(|slack| Some((anchor, keys.median(*slack)?))),
        );
    }
    medians.dedup();
    let by_anchor = medians
        .iter()
        .map(|(anchor, median)| following(&older, *anchor, median));
    let hot = hot_keys(&older);
    let parts = by_anchor.chain([stripes(&older, &hot)]);
    let parts = parts.map(|part| part.intersection(own)).filter(is_possible);
    let shares = parts.map(|part| (larger_share(&newer, &part), part));
    let costs = shares
        .filter(|(share, _)| *share <= MAX_SHARE)
        .map(|(share, part)| (share * cost(&part, own) * skew(&part, &hot), part));
    costs.min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, part)| part)
}

/// The sections whose keys may order the requests. `None` stands for the first key of each.
fn anchors<'a>(requests: &[Drawn<'a>]) -> Vec<Option<&'a [u8]>> {
    let mut uses: BTreeMap<&[u8], usize> = BTreeMap::new();
    for drawn in requests {
        let sections = drawn.request.keys.iter().filter_map(|key| section(key.as_ref()));
        for section in BTreeSet::from_iter(sections) {
            *uses.entry(section).or_default() += 1;
        }
    }
    let mut sections = Vec::from_iter(uses.keys().copied());
    sections.sort_by_key(|section| Reverse(uses[section]));
    let first = (sections.len() > 1).then_some(None);
    first
        .into_iter()
        .chain(sections.into_iter().take(ANCHORS).map(Some))
        .collect()
}

fn anchor_key<'a>(request: &'a Request, anchor: Option<&[u8]>) -> Option<&'a Key> {
    let is_anchor = |key: &&Key| anchor.is_none() || section(key.as_ref()) == anchor;
    request.keys.iter().find(is_anchor)
}

fn weighed(Drawn { rate, request, .. }: &Drawn<'_>, anchor: Option<&[u8]>) -> Option<(Key, f64)> {
    Some((
        anchor_key(request, anchor)?.clone(),
        rate * request.work(request.keys.len()),
    ))
}

/// The keys of the requests whose key in the anchor is at least `median`.
fn following(requests: &[Drawn<'_>], anchor: Option<&[u8]>, median: &Key) -> KeySet {
    let by_anchor = |request: &Request| Some(anchor_key(request, anchor)? >= median);
    let painted = |leaves: &dyn Fn(&Request) -> Option<bool>| -> KeySet {
        let sides = requests
            .iter()
            .filter_map(|drawn| Some((drawn.request, leaves(drawn.request)?)));
        let points = sides.flat_map(|(request, leaves)| {
            let gain = if leaves { 1.0 } else { -1.0 };
            request.keys.iter().map(move |key| (key.clone(), gain))
        });
        Points::from_iter(points).stretches().into_iter().collect()
    };
    let first = painted(&by_anchor);
    if requests.iter().all(|drawn| by_anchor(drawn.request).is_some()) {
        return first;
    }
    // Requests without the anchor follow most of their keys, and bring their other indexes along.
    let by_most = |request: &Request| 2 * request.count_in(&first) > request.keys.len();
    painted(&|request| by_anchor(request).or_else(|| Some(by_most(request))))
}

/// The keys that many requests have, with their rates. A hot counter draws the records of its
/// commits to its stream (R26), so journal groups share the bytes only if ranges share these keys.
fn hot_keys<'a>(requests: &[Drawn<'a>]) -> BTreeMap<&'a Key, f64> {
    let mut keys = BTreeMap::new();
    for Drawn { rate, request, .. } in requests {
        for key in &request.keys {
            *keys.entry(key).or_default() += rate;
        }
    }
    let all: f64 = requests.iter().map(|drawn| drawn.rate).sum();
    keys.retain(|_, rate| *rate > HOT_SHARE * all);
    keys
}

/// A factor from 1, if both halves have as much of the hot keys, to 1.5.
fn skew(part: &KeySet, hot: &BTreeMap<&Key, f64>) -> f64 {
    let mut halves = [f64::MIN_POSITIVE; 2];
    for (key, rate) in hot {
        halves[usize::from(part.contains(key.as_ref()))] += rate;
    }
    0.5 + f64::max(halves[0], halves[1]) / (halves[0] + halves[1])
}

/// Stripes with about half of the keys, in each table that has one. Those with hot keys are dealt
/// out. The others stay neighbours, so that concurrent inserts of serial keys share a group commit.
fn stripes(requests: &[Drawn<'_>], hot: &BTreeMap<&Key, f64>) -> KeySet {
    let (mut tables, mut rates) = (BTreeMap::new(), BTreeMap::<u64, f64>::new());
    for Drawn { rate, request, .. } in requests {
        for key in &request.keys {
            if let Some(table) = TableKey::parse(key.as_ref()) {
                tables.insert(table.table, table);
                *rates.entry(Stripes::of(key.as_ref()).0).or_default() += rate;
            }
        }
    }
    let hot = hot.keys().fold(0, |all, key| all | Stripes::of(key.as_ref()).0);
    let (mut dealt, others): (Vec<_>, Vec<_>) = rates.into_iter().partition(|(stripe, _)| stripe & hot != 0);
    dealt.sort_by(|a, b| b.1.total_cmp(&a.1));
    // `lead`: by how much the leaving stripes outweigh the staying ones.
    let (mut stripes, mut lead) = (Stripes(0), 0.0);
    for (stripe, rate) in dealt {
        let leaves = lead < 0.0;
        stripes.0 |= if leaves { stripe } else { 0 };
        lead += if leaves { rate } else { -rate };
    }
    lead -= others.iter().map(|(_, rate)| rate).sum::<f64>();
    for (stripe, rate) in others.into_iter().rev() {
        if lead + rate >= 0.0 {
            break;
        }
        // The stripes above it leave too, even if the sample lacks them.
        stripes.0 |= !(stripe - 1) & !hot;
        lead += 2.0 * rate;
    }
    let spans = tables.values().flat_map(TableKey::striped_keys);
    spans.map(|keys| Span { keys, stripes }).collect()
}

/// The share of the present work that the busier of the two ranges would have.
fn larger_share(requests: &[Drawn<'_>], part: &KeySet) -> f64 {
    let is_striped = has_stripes(part);
    let (mut whole, mut halves) = (0.0, [0.0; 2]);
    for Drawn { rate, request, .. } in requests {
        let (all, inside) = (request.keys.len(), request.count_in(part));
        whole += rate * request.work(all);
        for (half, count) in halves.iter_mut().zip([inside, all - inside]) {
            if count > 0 || all == 0 || is_striped && request.has_spans {
                *half += rate * request.work(count);
            }
        }
    }
    f64::max(halves[0], halves[1]) / whole
}

pub(super) fn has_stripes(part: &KeySet) -> bool {
    part.spans().iter().any(|span| span.stripes != Stripes::ALL)
}

/// What the division of tables costs beyond commits, as a factor.
fn cost(part: &KeySet, own: &KeySet) -> f64 {
    let rest = own.difference(part);
    let begins_in_table = |set: &KeySet| {
        let starts = set
            .spans()
            .iter()
            .map(|span| TableKey::parse(span.keys.start.as_ref()));
        starts.flatten().any(|key| !key.rest.is_empty())
    };
    match () {
        () if has_stripes(part) => STRIPES_COST,
        () if begins_in_table(part) || begins_in_table(&rest) => DIVIDED_TABLE_COST,
        () => 1.0,
    }
}
