//! The decision after a refused commit.

use meridian_sql_transaction::retry::{Facts, Next, Refusals, Rerun, decide};
use meridian_sql_types::error::Refusal;

use crate::row;

#[test]
#[rustfmt::skip]
fn each_refusal_has_its_next_step() {
    use Next::{Fail, Redo, Resubmit, Wait};
    const REPLAY: Next = Next::Rerun(Rerun::Replay);
    const RESTART: Next = Next::Rerun(Rerun::Restart);

    let count = |total, keyless| Refusals { total, keyless };
    let fixed = Facts { needs_key_since: Some(10), ..Facts::default() };
    let no_replay = Facts { can_redo: true, ..fixed };
    let block = Facts { rerun: Some(Rerun::Replay), ..no_replay };
    let autocommit = Facts { rerun: Some(Rerun::Restart), ..no_replay };
    let load = Facts { is_load: true, ..block };
    let after = |newest, facts| Facts { waited: Some(newest), ..facts };
    let refused = |total, keyless, facts| Facts { refusals: count(total, keyless), ..facts };
    let incidental = |total, keyless, facts| Facts { incidental: Some(count(total, keyless)), ..facts };

    let table = [
        // The key was written after its use, was written before, is locked, or there is none.
        (fixed,                                     [Fail,    Fail,    Fail,    Fail]),
        (no_replay,                                 [Fail,    Wait,    Wait,    Fail]),
        (after(11, no_replay),                      [Fail,    Redo,    Redo,    Fail]),
        (after(11, fixed),                          [Fail,    Fail,    Fail,    Fail]),
        (block,                                     [Wait,    Wait,    Wait,    Wait]),
        (after(10, block),                          [REPLAY,  Redo,    Redo,    REPLAY]),
        (after(11, block),                          [REPLAY,  Redo,    REPLAY,  REPLAY]),
        (after(11, refused(100, 100, block)),       [Fail,    Redo,    Redo,    Fail]),
        (after(11, Facts { needs_key_since: None, ..block }), [Redo, Redo, Redo, REPLAY]),
        (after(11, Facts { can_refine: true, ..block }), [Redo, Redo, Redo, REPLAY]),
        (after(10, Facts { can_redo: false, ..block }), [REPLAY; 4]),
        (autocommit,                                [Wait; 4]),
        (after(10, autocommit),                     [RESTART; 4]),
        (after(10, Facts { is_about_catalog: true, ..autocommit }), [RESTART, Redo, Redo, RESTART]),
        (refused(999, 99, autocommit),              [Wait; 4]),
        (refused(1_000, 0, autocommit),             [Fail; 4]),
        (refused(100, 100, block),                  [Fail; 4]),
        (refused(3, 3, load),                       [Wait; 4]),
        (refused(4, 4, load),                       [Fail; 4]),
        (incidental(200, 10, no_replay),            [Resubmit; 4]),
        (incidental(201, 0, block),                 [Wait; 4]),
        (incidental(11, 11, Facts::default()),      [Fail; 4]),
    ];
    for (facts, [later, earlier, locked, keyless]) in table {
        for (refusal, next) in [
            (Refusal::Conflict(row(7, 1), 11), later),
            (Refusal::Conflict(row(7, 1), 10), earlier),
            (Refusal::Locked(row(7, 1)), locked),
            (Refusal::SnapshotTooOld(11), keyless),
            (Refusal::Aborted, keyless),
            (Refusal::UnknownVersion, keyless),
            (Refusal::LocksUnavailable, keyless),
            (Refusal::Outdated, keyless),
            (Refusal::LostLock, Fail),
        ] {
            assert_eq!(decide(&refusal, &facts), next, "{refusal:?} {facts:?}");
        }
    }
}
