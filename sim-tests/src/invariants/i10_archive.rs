//! I10. For the files of the archive at any time:
//!
//! - the transactions of every archived span are exactly those committed in it, each once and in
//!   commit order (R21);
//! - a view of any restorable moment t has, for each key, the newest version at or below t;
//! - within the retention there is no gap, unless the journal had reached its limit.
//!
//! Keys and timestamps come from the owners' decisions, values from what storage nodes applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use meridian_archive::objects::MemoryObjects;
use meridian_archive::{Archive, Kind, Span};
use meridian_types::{Key, KeyRange, Timestamp};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Log, Violation};
use crate::cluster::watched::Values;
use crate::events::Decided;
use crate::plan::Plan;
use crate::seams::derive;

const NAME: &str = "I10 the archive is the past";
/// How many random moments and commits of each window are restored, besides its ends.
const MOMENTS: usize = 4;

type Checked<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Files in memory need no runtime, only polling.
fn finish<T>(work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    loop {
        if let Some(result) = (&mut work).now_or_never() {
            return result;
        }
    }
}

/// The last moment that can be restored.
pub fn restorable_to(files: &MemoryObjects) -> Option<Timestamp> {
    let contents = async {
        Archive::open(Arc::new(files.clone()), None)
            .await?
            .contents(Timestamp::ZERO)
            .await
    };
    Some(finish(contents).ok()?.windows().last()?.to)
}

/// Checks the files as they were at one time.
pub fn check(plan: &Plan, log: &Log<'_>, values: &Values, files: &MemoryObjects) -> Option<Violation> {
    if files.files().is_empty() {
        return None;
    }
    let mut committed: Vec<&Decided> = log.committed().map(|(_, decided)| decided).collect();
    committed.sort_by_key(|decided| (decided.commit, decided.stream));
    let failure = finish(compare(plan, &committed, values, files)).err()?;
    Some(Violation::new(NAME, failure.to_string(), []))
}

async fn compare(plan: &Plan, committed: &[&Decided], values: &Values, files: &MemoryObjects) -> Checked {
    let archive = Archive::open(Arc::new(files.clone()), None).await?;
    let contents = archive.contents(Timestamp::ZERO).await?;
    let (logged, windows) = (contents.logged(), contents.windows());
    for span in &logged {
        compare_transactions(&archive, *span, committed).await?;
    }
    if let (Some(last), None) = (logged.last(), plan.archive.hold_bytes) {
        let horizon = last.to.saturating_sub(plan.archive.settings.keep);
        let is_kept = windows
            .last()
            .is_some_and(|window| window.from <= horizon && window.to == last.to);
        if last.from != archive.began() && !is_kept {
            return Err(format!(
                "a gap within the retention: transactions {logged:?}, restorable {windows:?}"
            )
            .into());
        }
    }
    let rng = &mut StdRng::seed_from_u64(derive(plan.seed, "restores"));
    for Span { from, to } in windows {
        let commits = committed
            .sample(rng, MOMENTS)
            .flat_map(|decided| [decided.commit.0 - 1, decided.commit.0]);
        let mut moments: Vec<u64> = commits.chain([from.0, to.0]).collect();
        moments.extend((0..MOMENTS).map(|_| rng.random_range(from.0..=to.0)));
        moments.extend(contents.of(Kind::Checkpoint).map(|file| file.span.to.0));
        moments.retain(|at| (from.0..=to.0).contains(at));
        tracing::info!(
            moments = moments.len(),
            files = contents.files().len(),
            spans = logged.len(),
            "restoring the archive"
        );
        for at in moments {
            compare_keys(&archive, Timestamp(at), committed, values).await?;
        }
    }
    Ok(())
}

async fn compare_transactions(archive: &Archive, span: Span, committed: &[&Decided]) -> Checked {
    let found = archive
        .transactions(span.from, Some(span.to))
        .await?
        .collect()
        .await?;
    let expected = committed
        .iter()
        .filter(|decided| span.from < decided.commit && decided.commit <= span.to);
    let expected = expected.map(|decided| (decided.commit, decided.txn));
    same(
        "the transactions",
        found.iter().map(|txn| (txn.commit, txn.id)),
        expected,
    )
}

async fn compare_keys(archive: &Archive, at: Timestamp, committed: &[&Decided], values: &Values) -> Checked {
    let mut newest: BTreeMap<&Key, Timestamp> = BTreeMap::new();
    for decided in committed.iter().take_while(|decided| decided.commit <= at) {
        for range in &decided.deleted {
            newest.retain(|key, _| !range.contains(&key.0));
        }
        newest.extend(decided.written.iter().map(|key| (key, decided.commit)));
    }
    let found = archive
        .view(Some(at))
        .await?
        .scan(KeyRange::all())
        .collect()
        .await?;
    let mut expected = Vec::new();
    for (key, commit) in newest {
        let Some(value) = values.get(&(key.clone(), commit)).cloned() else {
            return Err(format!("no storage node has applied {key} as of {commit}").into());
        };
        expected.extend(value.is_some().then(|| (key.0.clone(), commit.0, value)));
    }
    let found = found.into_iter().map(|row| (row.key, row.commit, row.value));
    same(&format!("the keys at {at}"), found, expected.into_iter())
}

fn same<T: PartialEq + std::fmt::Debug>(
    what: &str,
    mut found: impl Iterator<Item = T>,
    mut expected: impl Iterator<Item = T>,
) -> Checked {
    loop {
        match (found.next(), expected.next()) {
            (None, None) => return Ok(()),
            (found, expected) if found == expected => {}
            (found, expected) => return Err(format!("{what} have {found:?} in place of {expected:?}").into()),
        }
    }
}
