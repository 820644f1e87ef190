//! Events that are logged with the macros can be read back; missing fields are errors.

use std::sync::Arc;

use meridian_protocol::closing::Closure;
use meridian_protocol::events::TARGET;
use meridian_types::{Key, KeyRange, Lsn, Position, RangeId, StreamId, Timestamp, TxnId};
use parking_lot::Mutex;
use tracing::Subscriber;
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use uuid::Uuid;

use super::{Decided, Event, Fields, read};

struct Collect(Arc<Mutex<Vec<Fields>>>);

impl<S: Subscriber> Layer<S> for Collect {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        self.0.lock().push(fields);
    }
}

fn logged(body: impl FnOnce()) -> Result<Event, String> {
    let collected = Arc::new(Mutex::default());
    let layer = Collect(collected.clone());
    tracing::subscriber::with_default(Registry::default().with(layer), body);
    let fields = collected.lock().pop().unwrap();
    read(&fields)
}

#[test]
fn keys_and_ranges_of_any_bytes_are_read_back() {
    let odd = Key::from(&[0, b'"', b'\\', b'\n', 0xff, b',', b'x'][..]);
    let written = vec![Key::from("plain"), odd.clone(), Key::from("")];
    let checked = vec![
        KeyRange::point(odd),
        KeyRange::all(),
        KeyRange::new(Key::from("a, end: None"), Key::from("b")),
    ];
    let deleted = vec![KeyRange::prefix(Key::from("p"))];
    let earlier = vec![(1_u64, KeyRange::point("(7, ".into())), (2, KeyRange::all())];
    let (txn, number) = (u128::MAX - 5, 3_u32);
    let read = logged(|| {
        tracing::trace!(
            target: TARGET, event = "decided", stream = 1_u64, epoch = 2_u64, lsn = 3_u64, txn, attempt = number,
            start = 4_u64, blind = true, commit = u64::MAX, ?written, ?deleted, ?checked,
            ?earlier, first_start = 1_u64, repeated = ?written
        );
    });
    let expected = Decided {
        stream: StreamId(1),
        at: Position::new(2, 3),
        txn: TxnId(Uuid::from_u128(txn)),
        attempt: 3,
        start: Timestamp(4),
        first_start: Some(Timestamp(1)),
        is_blind: true,
        commit: Timestamp::MAX,
        earlier: earlier
            .into_iter()
            .map(|(since, keys)| (Timestamp(since), keys))
            .collect(),
        repeated: written.clone(),
        addition_reads: Vec::new(),
        written,
        deleted,
        checked,
        participants: Vec::new(),
    };
    assert_eq!(read, Ok(Event::Decided(expected)));
}

#[test]
fn the_participants_of_a_decision_are_read_back() {
    let (none, participants) = (Vec::<Key>::new(), vec![StreamId(2), StreamId(14)]);
    let read = logged(|| {
        tracing::trace!(
            target: TARGET, event = "decided", stream = 1_u64, epoch = 2_u64, lsn = 3_u64, txn = 1_u128,
            attempt = 1_u32, start = 4_u64, blind = false, commit = 5_u64, written = ?none, checked = ?none,
            first_start = 0_u64, ?participants
        );
    });
    match read {
        Ok(Event::Decided(decided)) => assert_eq!(decided.participants, participants),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_a_closed_timestamp_depends_on_is_read_back() {
    let closure = Closure {
        range: RangeId(7),
        epoch: meridian_types::Epoch(2),
        x: Timestamp(9),
        after: vec![(StreamId(1), Lsn(5)), (StreamId(12), Lsn(34))],
    };
    let read = logged(|| {
        tracing::trace!(
            target: TARGET, event = "closed", stream = 1_u64, range = 7_u64, epoch = 2_u64, x = 9_u64,
            after = ?closure.after
        );
    });
    let stream = StreamId(1);
    assert_eq!(read, Ok(Event::Closed { stream, closure }));
}

#[test]
fn a_vote_whose_lower_bound_is_not_logged_sets_none() {
    let end = |end: Option<&[u8]>| {
        let start: &[u8] = b"a";
        let read = logged(|| {
            tracing::trace!(target: TARGET, event = "scanned", at = 5_u64, start, end, newest = 0_u64);
        });
        match read {
            Ok(Event::Scanned { keys, .. }) => keys.end,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(end(Some(b"b")), Some(Key::from("b")));
    assert_eq!(end(None), None);
}

#[test]
fn a_missing_field_a_wrong_one_and_an_unknown_event_are_errors() {
    let missing = logged(|| tracing::trace!(target: TARGET, event = "leased", stream = 1_u64, epoch = 2_u64));
    assert!(
        missing.as_ref().is_err_and(|why| why.contains("lease_end")),
        "{missing:?}"
    );
    let wrong = logged(|| tracing::trace!(target: TARGET, event = "stopped", stream = "one", epoch = 2_u64));
    assert!(
        wrong.as_ref().is_err_and(|why| why.contains("stream")),
        "{wrong:?}"
    );
    let unknown = logged(|| tracing::trace!(target: TARGET, event = "applauded", stream = 1_u64));
    assert!(
        unknown.as_ref().is_err_and(|why| why.contains("applauded")),
        "{unknown:?}"
    );
}
