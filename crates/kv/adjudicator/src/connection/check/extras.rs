//! Checks the parts of a commit request that most do not have: its locker, its checks from earlier
//! snapshots, and its additions.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use meridian_protocol::adjudication::{Additions, EarlierCheck};
use meridian_rpc::internal::{self, DecideRequest, PreparedAdditions, Refused, WriteSet};
use meridian_rpc::v1;
use meridian_types::{Addition, Key, KeyRange, KnownKeys, LockerId, Timestamp, limits};

use super::{KEY_OVERHEAD_BYTES, check_span, invalid};
use crate::request::AddingWrites;

/// The limit on keys and ranges in the earlier checks of a request: each is also written or
/// checked, and may be named for two snapshots.
const MAX_EARLIER: usize = 2 * (limits::MAX_TXN_KEYS + limits::MAX_TXN_READS);

pub(super) fn locker(locker: Option<v1::Locker>) -> Result<Option<LockerId>, Refused> {
    let locker = locker.map(LockerId::try_from).transpose();
    locker.map_err(|error| invalid(error.to_string()))
}

/// The checks from earlier snapshots, and their bytes.
pub(super) fn earlier(
    range: &KnownKeys<'_>,
    named: Vec<internal::EarlierCheck>,
) -> Result<(Vec<EarlierCheck>, usize), Refused> {
    let got: usize = named
        .iter()
        .map(|check| (check.keys.len() + check.ranges.len()).max(1))
        .sum();
    if got > MAX_EARLIER {
        return Err(invalid(format!(
            "{got} checks from earlier snapshots, the limit is {MAX_EARLIER}"
        )));
    }
    let mut bytes = 0;
    let mut checks = Vec::with_capacity(named.len());
    for check in named {
        let check = EarlierCheck {
            since: Timestamp(check.since),
            keys: check.keys.into_iter().map(Key).collect(),
            ranges: check.ranges.into_iter().map(KeyRange::from).collect(),
        };
        for key in &check.keys {
            if !range.contains(key.as_ref()) {
                return Err(invalid("a key to check is not in the owner's range"));
            }
            bytes += key.0.len() + KEY_OVERHEAD_BYTES;
        }
        for span in &check.ranges {
            bytes += check_span(range, span)?;
        }
        checks.push(check);
    }
    Ok((checks, bytes))
}

/// The additions of a request to a home, if its transaction has any.
pub(super) fn home_additions(
    range: &KnownKeys<'_>,
    set: &WriteSet,
    request: &mut DecideRequest,
) -> Result<Option<Box<AddingWrites>>, Refused> {
    if request.additions.is_empty() && !request.has_additions {
        return Ok(None);
    }
    let values = set
        .writes
        .iter()
        .filter_map(|write| Some((&write.key, write.value.as_ref()?)));
    let (named, reads) = (take(&mut request.additions), take(&mut request.addition_reads));
    Ok(Some(Box::new(AddingWrites {
        set: set.clone(),
        may_wait: request.has_additions,
        ..additions(range, values.collect(), named, reads)?
    })))
}

/// The additions of a request to a participant, which writes the keys `written`.
pub(super) fn prepared_additions(
    range: &KnownKeys<'_>,
    written: &[Bytes],
    adding: PreparedAdditions,
) -> Result<Box<AddingWrites>, Refused> {
    let keys = Vec::from_iter(adding.additions.iter().map(|addition| addition.key.clone()));
    let mut values = BTreeMap::from_iter(keys.iter().zip(&adding.values));
    let values = written.iter().filter_map(|key| values.remove_entry(key));
    additions(range, values.collect(), adding.additions, adding.reads).map(Box::new)
}

/// Pairs additions with the values that the request writes for them.
fn additions(
    range: &KnownKeys<'_>,
    mut values: BTreeMap<&Bytes, &Bytes>,
    named: Vec<v1::Addition>,
    reads: Vec<Bytes>,
) -> Result<AddingWrites, Refused> {
    let mut writes = Vec::with_capacity(named.len());
    for addition in named {
        let addition = Addition::try_from(addition).map_err(|error| invalid(error.to_string()))?;
        if !range.contains(addition.key.as_ref()) {
            return Err(invalid("the key of an addition is not in the owner's range"));
        }
        let Some(value) = values.remove(&addition.key.0) else {
            return Err(invalid(
                "the key of an addition gets no value, or has two additions",
            ));
        };
        writes.push((addition, value.clone()));
    }
    let mut keys: Vec<Key> = writes.iter().map(|(addition, _)| addition.key.clone()).collect();
    keys.sort_unstable();
    let can_check = reads.len() <= limits::MAX_TXN_READS && reads.iter().all(|key| range.contains(key));
    let reads = can_check.then(|| reads.into_iter().map(Key).collect());
    Ok(AddingWrites {
        keys,
        additions: Additions { writes, reads },
        set: WriteSet::default(),
        may_wait: true,
        waits_until: None,
    })
}

/// The memory for the other reads of additions, or for their values.
pub(super) fn size_of_all(parts: &[Bytes]) -> usize {
    parts.iter().map(|part| part.len() + KEY_OVERHEAD_BYTES).sum()
}
