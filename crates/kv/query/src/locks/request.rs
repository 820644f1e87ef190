//! Checks a request for locks, and splits it by range.

use meridian_access::Rights;
use meridian_protocol::locks::Reach;
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::locks::CONFIRMING;
use meridian_rpc::shorten::ShortKey;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::{KeySpan, Lock, LockRequest};
use meridian_types::{Key, KeyRange, LockMode, LockerId, Mirror, StreamId, TableKey, is_table_key, limits};

use super::places::Places;
use crate::buffer::{check_bound, check_key};

/// Whether a request with this action joins wait queues.
pub(crate) fn is_wait(action: Action) -> bool {
    matches!(
        action,
        Action::WaitPatiently | Action::WaitBriefly | Action::WaitTogether
    )
}

fn is_bulk(request: &LockRequest) -> bool {
    request
        .locker
        .is_some_and(|locker| LockerId::try_from(locker).is_ok_and(LockerId::is_bulk))
}

/// Refuses a request that is malformed or too large, or that the user may not make.
pub(crate) fn check_request(request: &LockRequest, rights: &Rights) -> KvResult<()> {
    if request.locker.is_none_or(|locker| locker.session == 0) {
        return Err(KvError::invalid(
            "a request for locks needs a locker whose session is not 0",
        ));
    }
    if request.action() == Action::Unspecified {
        return Err(KvError::invalid(format!(
            "action {} is not known",
            request.action
        )));
    }
    let limit = "locks of one request";
    check_limit(limit, request.locks.len(), limits::MAX_BATCH_KEYS)?;
    let bytes = request.locks.iter().map(|lock| lock.key.len()).sum();
    check_limit(
        "bytes of the locks of one request",
        bytes,
        limits::MAX_TXN_READ_BYTES,
    )?;
    let limit = "watched ranges of one request";
    check_limit(limit, request.watched.len(), limits::MAX_TXN_READS)?;
    let bytes = request
        .watched
        .iter()
        .map(|span| span.start.len() + span.end.len());
    let limit = "bytes of the watched ranges of one request";
    check_limit(limit, bytes.sum(), limits::MAX_TXN_READ_BYTES)?;
    for KeySpan { start, end } in &request.watched {
        check_bound(start)?;
        check_bound(end)?;
    }
    let locks_tables = request.locks.iter().any(|lock| is_table_key(&lock.key));
    if request.is_firm || locks_tables || is_bulk(request) || !request.watched.is_empty() {
        rights.change_tables()?;
    }
    for lock in &request.locks {
        check_key(&lock.key)?;
        if LockMode::from_wire(lock.mode).is_none() {
            return Err(KvError::invalid(format!("lock mode {} is not known", lock.mode)));
        }
        rights.lock(&lock.key)?;
    }
    Ok(())
}

/// The part of a request that one call to an owner carries.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) stream: StreamId,
    /// The positions of its locks in the request.
    pub(super) positions: Vec<u32>,
    pub(super) watched: Vec<KeySpan>,
}

impl Step {
    fn new(stream: StreamId) -> Self {
        Self {
            stream,
            positions: Vec::new(),
            watched: Vec::new(),
        }
    }

    /// The request to the owner. `wanted`: how many locks a TRY still needs.
    pub(super) fn request(&self, whole: &LockRequest, wanted: u32) -> LockRequest {
        let lock = |position: &u32| whole.locks.get(*position as usize).cloned();
        let is_satisfied = whole.action() == Action::Try && wanted == 0;
        let positions = self.positions.iter().filter(|_| !is_satisfied);
        LockRequest {
            locks: positions.filter_map(lock).collect(),
            watched: self.watched.clone(),
            wanted,
            seeks_deadlock: false,
            ..*whole
        }
    }
}

/// Splits the locks by range. If their order matters, a step has only neighbours. Otherwise there
/// is one per range, in the order of the keys, so that such requests do not deadlock each other.
/// A lock that mirrors must grant first begins a step.
pub(super) fn steps(places: Places<'_>, request: &LockRequest) -> KvResult<Vec<Step>> {
    let mut locks: Vec<_> = (0..).zip(&request.locks).collect();
    if matches!(
        request.action(),
        Action::WaitTogether | Action::Renew | Action::Release
    ) {
        locks.sort_by_key(|(_, lock)| &lock.key);
    }
    let mut steps: Vec<Step> = Vec::new();
    for (position, lock) in locks {
        let no_range = || {
            let key = Key(lock.key.clone());
            KvError::unavailable(format!("no range holds key {}", ShortKey(&key)))
        };
        let stream = places.grantor(lock).ok_or_else(no_range)?;
        let joins = |step: &&mut Step| step.stream == stream && places.earlier_grantors(lock).is_empty();
        match steps.last_mut().filter(joins) {
            Some(step) => step.positions.push(position),
            None => steps.push(Step {
                positions: vec![position],
                ..Step::new(stream)
            }),
        }
    }
    Ok(steps)
}

/// Joins the steps of each range into one.
pub(super) fn by_range(mut steps: Vec<Step>) -> Vec<Step> {
    steps.sort_by_key(|step| step.stream);
    steps.dedup_by(|later, first| {
        let is_same = later.stream == first.stream;
        if is_same {
            first.positions.append(&mut later.positions);
        }
        is_same
    });
    steps
}

/// The steps of a renewal or release, which concern the mirrors too. A bulk locker that names no
/// lock means all that it has at the owners of the watched keys (R23d).
pub(super) fn with_mirrors(places: Places<'_>, request: &LockRequest) -> KvResult<Vec<Step>> {
    if request.locks.is_empty() && is_bulk(request) {
        return Ok(watch(places, request, &mut []));
    }
    let mut all = steps(places, request)?;
    let is_release = request.action() == Action::Release;
    let further = |lock: &Lock| match places.reach(lock) {
        Reach::All if request.wanted == CONFIRMING && places.is_confirmed_by_owner(lock) => Vec::new(),
        Reach::Copied | Reach::All => places.mirrors(lock),
        // It may be left from an older map. Where the locker has nothing else, its lease ends it.
        Reach::Any if is_release => {
            let mut others = places.other_grantors(lock);
            others.retain(|stream| all.iter().any(|step| step.stream == *stream));
            others
        }
        Reach::Any | Reach::Owner => Vec::new(),
    };
    let further = add_each(Vec::new(), (0..).zip(&request.locks), further);
    all.extend(further);
    Ok(by_range(all))
}

/// The request that releases these locks of the same locker.
pub(super) fn release<'a>(request: &LockRequest, locks: impl Iterator<Item = &'a Lock>) -> LockRequest {
    LockRequest {
        locker: request.locker,
        action: Action::Release.into(),
        locks: locks.cloned().collect(),
        ..LockRequest::default()
    }
}

/// The locks at these positions.
pub(super) fn locks_at<'a>(
    request: &'a LockRequest,
    positions: &'a [u32],
) -> impl Iterator<Item = (u32, &'a Lock)> {
    positions
        .iter()
        .filter_map(|at| Some((*at, request.locks.get(*at as usize)?)))
}

/// Adds each lock to the steps of its `ranges`, so that each range gets one call.
fn add_each<'a>(
    mut steps: Vec<Step>,
    locks: impl Iterator<Item = (u32, &'a Lock)>,
    ranges: impl Fn(&Lock) -> Vec<StreamId>,
) -> Vec<Step> {
    for (position, lock) in locks {
        for stream in ranges(lock) {
            match steps.iter_mut().find(|step| step.stream == stream) {
                Some(step) => step.positions.push(position),
                None => steps.push(Step {
                    positions: vec![position],
                    ..Step::new(stream)
                }),
            }
        }
    }
    steps
}

/// The steps that bring the locks at these positions to their `ranges`.
pub(super) fn at_each(
    request: &LockRequest,
    positions: &[u32],
    ranges: impl Fn(&Lock) -> Vec<StreamId>,
) -> Vec<Step> {
    add_each(Vec::new(), locks_at(request, positions), ranges)
}

/// The same for all locks.
pub(super) fn all_at_each(request: &LockRequest, ranges: impl Fn(&Lock) -> Vec<StreamId>) -> Vec<Step> {
    add_each(Vec::new(), (0..).zip(&request.locks), ranges)
}

/// R36: the position of the lock that mirrors must grant first, if the step has one.
pub(super) fn leading_strong(places: Places<'_>, request: &LockRequest, step: &Step) -> Option<u32> {
    let (position, lock) = locks_at(request, &step.positions).next()?;
    (!places.earlier_grantors(lock).is_empty()).then_some(position)
}

/// `granted` names a lock once for each range that has granted it. Leaves the complete locks, in
/// order, and returns the others.
pub(super) fn keep_complete(places: Places<'_>, request: &LockRequest, granted: &mut Vec<u32>) -> Vec<u32> {
    granted.sort_unstable();
    let (mut complete, mut partial) = (Vec::with_capacity(granted.len()), Vec::new());
    for grants in granted.chunk_by(u32::eq) {
        for (position, lock) in locks_at(request, &grants[..1]) {
            match grants.len() > places.earlier_grantors(lock).len() {
                true => complete.push(position),
                false => partial.push(position),
            }
        }
    }
    *granted = complete;
    partial
}

/// R36: the ranges that get copies of these locks after their grant, each with its locks.
pub(super) fn mirrors(places: Places<'_>, request: &LockRequest, positions: &[u32]) -> Vec<Step> {
    with_copies(places, request, positions, Vec::new())
}

/// Adds those [`mirrors`] to steps that have no locks, so that each range still gets one call.
pub(super) fn with_copies(
    places: Places<'_>,
    request: &LockRequest,
    positions: &[u32],
    steps: Vec<Step>,
) -> Vec<Step> {
    add_each(steps, locks_at(request, positions), |lock| {
        match places.reach(lock) {
            Reach::Copied => places.mirrors(lock),
            Reach::Owner | Reach::Any | Reach::All => Vec::new(),
        }
    })
}

/// Splits the watched keys by range. They count only once all locks are granted, so the last step
/// gets those that its range holds or mirrors, and the returned steps follow it.
pub(super) fn watch(places: Places<'_>, request: &LockRequest, steps: &mut [Step]) -> Vec<Step> {
    let mut later: Vec<Step> = Vec::new();
    let last = steps.last().and_then(|step| places.map.by_stream(step.stream));
    let mirror = last.and_then(|entry| places.map.mirror(entry));
    for span in &request.watched {
        let range = KeyRange::from(span.clone());
        if let Some(step) = steps.last_mut()
            && mirror.is_some_and(|mirror| mirror.includes(&range))
        {
            step.watched.push(span.clone());
            continue;
        }
        let is_at_last = last.is_some_and(|entry| entry.set.includes(&range));
        if let Some(entry) = places.near_mirror(&range).filter(|_| !is_at_last) {
            add_watch(&mut later, entry.stream, span.clone());
            continue;
        }
        for entry in places.map.overlapping(&range) {
            let Some(part) = entry.set.clip(&range).map(KeySpan::from) else {
                continue;
            };
            match steps.last_mut().filter(|step| step.stream == entry.stream) {
                Some(step) => step.watched.push(part),
                None => add_watch(&mut later, entry.stream, part),
            }
        }
    }
    later
}

fn add_watch(steps: &mut Vec<Step>, stream: StreamId, span: KeySpan) {
    match steps.iter_mut().find(|step| step.stream == stream) {
        Some(step) => step.watched.push(span),
        None => steps.push(Step {
            watched: vec![span],
            ..Step::new(stream)
        }),
    }
}

/// The same for concurrent steps, none of which is the last. They get only the watched keys of SQL
/// that concern their own locks: a span around a lock, and the fence and markers of their rows.
pub(super) fn watch_concurrently(places: Places<'_>, request: &LockRequest, steps: &mut [Step]) -> Vec<Step> {
    let mut later = LockRequest::default();
    for span in &request.watched {
        let range = KeyRange::from(span.clone());
        let control = TableKey::parse(&span.start).filter(|key| key.is_control() && !key.rest.is_empty());
        let (mut is_watched, mut has_gap) = (false, false);
        for step in steps.iter_mut().filter(|_| is_table_key(&span.start)) {
            let Some(known) = places.map.known_keys(step.stream) else {
                continue;
            };
            let mut locks = step
                .positions
                .iter()
                .filter_map(|at| request.locks.get(*at as usize));
            if !known.includes(&range) {
                let concerns_rows =
                    |mirror: Mirror<'_>| !mirror.parts_of(std::slice::from_ref(&range)).is_empty();
                has_gap |= Mirror::of(known.own).is_some_and(concerns_rows);
            } else if control.is_some() || locks.any(|lock| range.contains(&lock.key)) {
                step.watched.push(span.clone());
                is_watched = true;
            }
        }
        if has_gap || !is_watched {
            later.watched.push(span.clone());
        }
    }
    watch(places, &later, &mut [])
}

#[cfg(test)]
mod tests {
    use meridian_types::RangeMap;

    use super::*;

    fn places(map: &RangeMap) -> Places<'_> {
        Places {
            map,
            region: "",
            far_nodes: &[],
        }
    }

    fn map() -> RangeMap {
        RangeMap::divided(["g", "p"].map(Key::from), |_| Vec::new())
    }

    fn request(action: Action) -> LockRequest {
        let lock = |key: &'static str| Lock {
            key: key.into(),
            mode: LockMode::ForUpdate.to_wire(),
        };
        LockRequest {
            action: action.into(),
            locks: ["x", "b", "a", "y"].map(lock).into(),
            ..LockRequest::default()
        }
    }

    #[test]
    fn locks_keep_their_order_unless_they_are_taken_together() {
        let split = |action| -> Vec<_> {
            let steps = steps(places(&map()), &request(action)).unwrap().into_iter();
            steps.map(|step| (step.stream.0, step.positions)).collect()
        };
        let in_order = [(3, vec![0]), (1, vec![1, 2]), (3, vec![3])];
        assert_eq!(split(Action::WaitPatiently), in_order);
        assert_eq!(split(Action::Try), in_order);
        assert_eq!(split(Action::WaitTogether), [(1, vec![2, 1]), (3, vec![0, 3])]);
    }

    #[test]
    fn watched_keys_are_asked_for_with_or_after_the_last_lock() {
        let span = |start: &'static str, end: &'static str| KeySpan {
            start: start.into(),
            end: end.into(),
        };
        let mut request = request(Action::WaitBriefly);
        request.watched = vec![span("c", "")];
        let mut steps = steps(places(&map()), &request).unwrap();
        let later = watch(places(&map()), &request, &mut steps);
        let watched = |steps: Vec<Step>| -> Vec<_> { steps.into_iter().map(|step| step.watched).collect() };
        assert_eq!(watched(steps), [vec![], vec![], vec![span("p", "")]]);
        assert_eq!(watched(later), [[span("c", "g")], [span("g", "p")]]);
    }
}
