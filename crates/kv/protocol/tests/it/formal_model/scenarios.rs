//! The sizes of the model: which transactions run, for how long, and with which faults.

use meridian_types::KeyRange;
use meridian_types::mutation::{Rule, is_broken};

use super::invariants::{
    A_COPY_COMMITS, A_DETACH_ENDS, A_MIRROR_CHECKS, A_RECORD_IS_LOST, A_REFRESH, A_REPEATS,
    A_SUCCESSOR_CLOSES, A_SUCCESSOR_COMMITS, A_VOTE_OUTLASTS_B, A_WRITER_PASSES, ALL_COMMIT, AN_ABORT,
    AN_HEIR_INHERITS, B_REPEATS, BOTH_REPEAT, CLOSED_OVER_A_SOURCE, CLOSED_OVER_A_VOTE, FINALIZE_FOLLOWS,
    HEIRS_COOPERATE, LATE_WRITES, ORPHANS, PARTITIONS, PHANTOMS, TWO_COMMIT, Witness,
};
use super::keys::Item::{self, LowRows, Marker, Other, OtherRows, Rows, Version, X, Y, Z};
use super::state::Range::{A, B, D};
use super::state::{AttemptId, Committed, OwnerId, Range, State};

/// What a transaction does. It has read all of its keys.
#[derive(Clone, Copy)]
pub struct Program {
    /// The range of the first is its home, unless another range is far.
    pub writes: &'static [Item],
    /// Read for update, or by a serializable transaction.
    pub checks: &'static [Item],
    pub refresh: Option<Refresh>,
    /// R26: the written keys to which it adds 1.
    pub adds: &'static [Item],
    /// R26: its other reads, which count only if an addition is repeated.
    pub reads: &'static [Item],
    /// A range that it does not write, and that is the farthest.
    pub far: Option<Range>,
    /// R22: the program whose id it has.
    pub copy_of: Option<usize>,
    pub role: Role,
}

/// R36a: what its statement means, whichever keys its commit names.
#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    Plain,
    /// It attaches a table with rows, to which `Y` belongs from then on.
    Attaches,
    /// It inserts `Y` through the parent.
    Inserts,
    /// It is serializable, and reads the whole parent.
    Scans,
    /// It makes the detach of a table above the leaf pending, if no row refers to the leaf.
    BeginsDetach,
    /// It completes that detach.
    Finalizes,
    /// It inserts `Other`, which refers to a row of the leaf through the parent.
    Refers,
}

/// Who checks the time between the first snapshot and the start.
#[derive(Clone, Copy, PartialEq)]
pub enum Refresh {
    /// R25.
    Owners,
    /// R28.
    Storage,
    /// R36a: its retry compares the two catalogs in place of `Version`. The owners check the rest.
    Catalogs,
}

#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    pub programs: &'static [Program],
    /// The clock runs from 1 to this. A lease lasts for 2 ticks, and a promise for 1.
    pub until: u64,
    /// In ticks.
    pub lead: u32,
    /// The ranges whose owners close.
    pub closes: &'static [Range],
    /// A range is taken over at most as often as it is named.
    pub takeovers: &'static [Range],
    pub renewals: u8,
    /// R42: the division may happen.
    pub divides: bool,
    /// A fault: a voter takes the answer to its question for an announcement (R26).
    pub mistakes_answers: bool,
    pub witnesses: &'static [Witness],
}

impl Program {
    pub fn keys(&self) -> impl Iterator<Item = Item> {
        self.writes.iter().chain(self.checks).copied()
    }

    /// R36a: whether these keys are checked only from its last snapshot.
    pub fn passes(&self, keys: &KeyRange) -> bool {
        self.refresh == Some(Refresh::Catalogs) && *keys == Version.keys()
    }

    /// The one of these ranges that has its first written key.
    pub fn written_range(&self, [left, right]: [Range; 2]) -> Range {
        if left.has(self.writes[0]) { left } else { right }
    }

    const fn writing(writes: &'static [Item]) -> Self {
        Self {
            writes,
            checks: &[],
            refresh: None,
            adds: &[],
            reads: &[],
            far: None,
            copy_of: None,
            role: Role::Plain,
        }
    }

    const fn with(self, role: Role) -> Self {
        Self { role, ..self }
    }

    const fn writing_only(self, writes: &'static [Item]) -> Self {
        Self { writes, ..self }
    }

    const fn adding(self, adds: &'static [Item]) -> Self {
        Self { adds, ..self }
    }

    const fn reading(self, reads: &'static [Item]) -> Self {
        Self { reads, ..self }
    }

    const fn far_from(self, range: Range) -> Self {
        Self {
            far: Some(range),
            ..self
        }
    }

    const fn copy_of(self, original: usize) -> Self {
        Self {
            copy_of: Some(original),
            ..self
        }
    }

    const fn checking(self, checks: &'static [Item]) -> Self {
        Self { checks, ..self }
    }

    const fn refreshed(self, by: Refresh) -> Self {
        Self {
            refresh: Some(by),
            ..self
        }
    }
}

impl Scenario {
    /// R22.
    pub fn home(&self, txn: usize) -> Range {
        let program = &self.programs[txn];
        let has_copies = self.programs.iter().any(|program| program.copy_of.is_some());
        let far = program
            .far
            .filter(|_| !has_copies || is_broken(Rule::CheckedHome));
        far.unwrap_or_else(|| program.written_range(Range::FIRST))
    }

    pub fn attempt(&self, txn: usize, home: OwnerId) -> AttemptId {
        let original = self.programs[txn].copy_of.unwrap_or(txn);
        AttemptId { txn, original, home }
    }

    /// Whether the commit writes one of these keys.
    pub fn writes(&self, commit: &Committed, item: Item) -> bool {
        let mut written = self.programs[commit.attempt.txn].writes.iter();
        written.any(|own| item.keys().includes(&own.keys()))
    }

    pub fn role(&self, commit: &Committed) -> Role {
        self.programs[commit.attempt.txn].role
    }

    pub fn commit_of(&self, state: &State, role: Role) -> Option<Committed> {
        state
            .commits()
            .into_iter()
            .find(|commit| self.role(commit) == role)
    }
}

pub const PLAIN: Scenario = Scenario {
    name: "",
    programs: &[],
    until: 2,
    lead: 0,
    closes: &[],
    takeovers: &[],
    renewals: 0,
    divides: false,
    mistakes_answers: false,
    witnesses: &[],
};

/// Two commits across the same ranges, with different homes.
const CROSSING: Scenario = Scenario {
    name: "crossing",
    programs: &[Program::writing(&[X, Y]), Program::writing(&[Y, X])],
    until: 3,
    lead: 1,
    closes: &[A, B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// A commit across ranges meets a writer at its participant.
const WRITER: Scenario = Scenario {
    name: "writer",
    programs: &[Program::writing(&[X, Y]), Program::writing(&[Y])],
    until: 3,
    closes: &[B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// The same, but the participant only holds a checked read.
const READER: Scenario = Scenario {
    name: "reader",
    programs: &[Program::writing(&[X]).checking(&[Y]), Program::writing(&[Y])],
    until: 3,
    takeovers: &[B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// Both ranges close during a commit. Leases end, and one is renewed.
const CLOSING: Scenario = Scenario {
    name: "closing",
    programs: &[Program::writing(&[X, Y])],
    until: 4,
    closes: &[A, B],
    renewals: 1,
    witnesses: &[CLOSED_OVER_A_VOTE, AN_ABORT],
    ..PLAIN
};

/// Two writers of one key, and a takeover.
const TAKEOVER: Scenario = Scenario {
    name: "takeover",
    programs: &[Program::writing(&[X]), Program::writing(&[X])],
    until: 3,
    takeovers: &[A],
    witnesses: &[ALL_COMMIT, A_SUCCESSOR_COMMITS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The replaced owner goes on closing.
const OLD_OWNER: Scenario = Scenario {
    name: "old-owner",
    programs: &[Program::writing(&[X])],
    until: 4,
    closes: &[A],
    takeovers: &[A],
    witnesses: &[A_SUCCESSOR_COMMITS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The participant is taken over, and closes (R19).
const LOST_VOTER: Scenario = Scenario {
    name: "lost-voter",
    programs: &[Program::writing(&[X, Y])],
    closes: &[B],
    takeovers: &[B],
    until: 3,
    witnesses: &[A_SUCCESSOR_CLOSES, AN_ABORT],
    ..PLAIN
};

/// The home is taken over while the participant closes.
const LOST_HOME: Scenario = Scenario {
    name: "lost-home",
    programs: &[Program::writing(&[X, Y])],
    closes: &[B],
    takeovers: &[A],
    until: 3,
    witnesses: &[CLOSED_OVER_A_VOTE, A_RECORD_IS_LOST, AN_ABORT],
    ..PLAIN
};

/// A second snapshot that the owners check (R25), and a takeover.
const REFRESH: Scenario = Scenario {
    name: "refresh",
    programs: &[
        Program::writing(&[X, Y]).refreshed(Refresh::Owners),
        Program::writing(&[Y]),
    ],
    until: 3,
    takeovers: &[B],
    witnesses: &[ALL_COMMIT, A_REFRESH],
    ..PLAIN
};

/// A second snapshot that a lagging storage node validates (R28).
const VALIDATION: Scenario = Scenario {
    name: "validation",
    programs: &[
        Program::writing(&[Y]).refreshed(Refresh::Storage),
        Program::writing(&[X, Y]),
    ],
    closes: &[B],
    until: 3,
    witnesses: &[ALL_COMMIT, A_REFRESH],
    ..PLAIN
};

/// Write skew across ranges, with a concurrent third writer.
const THREE: Scenario = Scenario {
    name: "three",
    programs: &[
        Program::writing(&[X]).checking(&[Y]),
        Program::writing(&[Y]).checking(&[X]),
        Program::writing(&[Y]),
    ],
    until: 3,
    witnesses: &[TWO_COMMIT, AN_ABORT],
    ..PLAIN
};

/// Two commits add to both keys, with different homes (R26).
const COUNTERS: Scenario = Scenario {
    name: "counters",
    programs: &[
        Program::writing(&[X, Y]).adding(&[X, Y]),
        Program::writing(&[Y, X]).adding(&[X, Y]),
    ],
    witnesses: &[BOTH_REPEAT, AN_ABORT],
    ..PLAIN
};

/// A participant builds on its own record, and is taken over.
const LOST_COUNTER: Scenario = Scenario {
    name: "lost-counter",
    programs: &[
        Program::writing(&[X, Y]).adding(&[Y]),
        Program::writing(&[Y]).adding(&[Y]),
    ],
    takeovers: &[B],
    witnesses: &[B_REPEATS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The home's counter is a mutex for a key of the participant.
const MUTEX: Scenario = Scenario {
    name: "mutex",
    programs: &[
        Program::writing(&[X]).adding(&[X]).reading(&[Y]),
        Program::writing(&[X, Y]).adding(&[X]),
    ],
    witnesses: &[A_REPEATS, AN_ABORT],
    ..PLAIN
};

/// The participant's counter is a mutex for a key of the home, which is only read.
const FAR_MUTEX: Scenario = Scenario {
    name: "far-mutex",
    programs: &[
        Program::writing(&[Y]).adding(&[Y]).reading(&[X]).far_from(A),
        Program::writing(&[X, Y]).adding(&[Y]),
    ],
    witnesses: &[B_REPEATS, AN_ABORT],
    ..PLAIN
};

/// Write skew, in which each home is only checked.
const CHECKED_HOME: Scenario = Scenario {
    name: "checked-home",
    programs: &[
        Program::writing(&[Y]).checking(&[X]).far_from(A),
        Program::writing(&[X]).checking(&[Y]).far_from(B),
    ],
    until: 3,
    closes: &[B],
    witnesses: &[ALL_COMMIT, CLOSED_OVER_A_VOTE, AN_ABORT],
    ..PLAIN
};

/// Two copies of a transaction with different homes (R22).
const COPIES: Scenario = Scenario {
    name: "copies",
    programs: &[Program::writing(&[X, Y]), Program::writing(&[Y, X]).copy_of(0)],
    until: 3,
    witnesses: &[A_COPY_COMMITS, AN_ABORT],
    ..PLAIN
};

/// Only one of two copies checks the far range.
const UNEQUAL_COPIES: Scenario = Scenario {
    name: "unequal-copies",
    programs: &[
        Program::writing(&[X]).checking(&[Y]).far_from(B),
        Program::writing(&[X]).copy_of(0),
    ],
    ..COPIES
};

/// A further run (R22a) adds to another counter than the first, whose vote a third adder meets
/// (R26). With equal keys, the open vote would keep the further run from committing.
pub const ADDING_COPIES: Scenario = Scenario {
    name: "adding-copies",
    programs: &[
        Program::writing(&[X, Y]).adding(&[Y]),
        Program::writing(&[X]).adding(&[X]).copy_of(0),
        Program::writing(&[Y]).adding(&[Y]),
    ],
    witnesses: &[A_COPY_COMMITS, B_REPEATS],
    ..PLAIN
};

/// A schema change meets a writer whose mirror checks the version, and is taken over (R36).
const MIRROR: Scenario = Scenario {
    name: "mirror",
    programs: &[Program::writing(&[Version]), INSERT],
    until: 3,
    takeovers: &[B],
    witnesses: &[A_MIRROR_CHECKS, AN_ABORT],
    ..PLAIN
};

/// A key changes its range while both of its owners close (R42).
const DIVISION: Scenario = Scenario {
    name: "division",
    programs: &[Program::writing(&[Z])],
    until: 3,
    closes: &[A, D],
    divides: true,
    witnesses: &[AN_HEIR_INHERITS, CLOSED_OVER_A_SOURCE],
    ..PLAIN
};

/// A request follows the old map to a later owner of a source.
const STALE_MAP: Scenario = Scenario {
    name: "stale-map",
    closes: &[],
    takeovers: &[A],
    witnesses: &[ALL_COMMIT, A_RECORD_IS_LOST],
    ..DIVISION
};

/// A checked span comes to lie in two ranges, by stripes.
const STRIPES: Scenario = Scenario {
    name: "stripes",
    programs: &[
        Program::writing(&[X]).checking(&[LowRows]),
        Program::writing(&[Z]),
    ],
    divides: true,
    witnesses: &[ALL_COMMIT, AN_HEIR_INHERITS, HEIRS_COOPERATE],
    ..PLAIN
};

const ATTACH: Program = Program::writing(&[Version, Marker])
    .checking(&[Rows])
    .with(Role::Attaches);
const INSERT: Program = Program::writing(&[Y]).checking(&[Version]).with(Role::Inserts);
const SCAN: Program = Program::writing(&[Other])
    .checking(&[Rows, Marker])
    .with(Role::Scans);

/// A partition is attached beside a writer of the default partition (R36a).
const PARTITION: Scenario = Scenario {
    name: "partition",
    programs: &[ATTACH, INSERT],
    until: 3,
    witnesses: &[A_MIRROR_CHECKS, AN_ABORT],
    ..PLAIN
};

/// The same beside a serializable reader of the parent.
const MARKER: Scenario = Scenario {
    name: "marker",
    programs: &[ATTACH, SCAN],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// It writes `Version` because of `has_begun_detach_of`, although it gives no new revision.
const BEGIN_DETACH: Program = Program::writing(&[Version, Marker])
    .checking(&[OtherRows])
    .with(Role::BeginsDetach);
const FINALIZE: Program = Program::writing(&[Version]).with(Role::Finalizes);
const RETRIED_INSERT: Program = INSERT.refreshed(Refresh::Catalogs);
/// It also inserts the row to which it refers.
const REFER: Program = RETRIED_INSERT.writing_only(&[Y, Other]).with(Role::Refers);

/// A detach becomes pending beside a writer of a referring table (R36a).
const PENDING_DETACH: Scenario = Scenario {
    name: "pending-detach",
    programs: &[BEGIN_DETACH, REFER],
    witnesses: &[A_REFRESH, AN_ABORT],
    ..PLAIN
};

/// Both steps of a concurrent detach beside a writer that names the parent.
const COMPLETE_DETACH: Scenario = Scenario {
    name: "complete-detach",
    programs: &[BEGIN_DETACH, FINALIZE, RETRIED_INSERT],
    witnesses: &[A_WRITER_PASSES, A_DETACH_ENDS, AN_ABORT],
    ..PLAIN
};

/// R36a: commits that leave out one key or span, and the invariant that then fails.
pub const FAULTY: [(&[Program], &str); 9] = [
    (&[ATTACH.writing_only(&[Marker]), INSERT], PARTITIONS),
    (&[ATTACH.checking(&[]), INSERT], PARTITIONS),
    (&[ATTACH, INSERT.checking(&[])], PARTITIONS),
    (&[ATTACH.writing_only(&[Version]), SCAN], PHANTOMS),
    (&[ATTACH, SCAN.checking(&[Rows])], PHANTOMS),
    (&[BEGIN_DETACH.writing_only(&[Marker]), REFER], ORPHANS),
    (&[BEGIN_DETACH.checking(&[]), REFER], ORPHANS),
    (&[BEGIN_DETACH, REFER.checking(&[])], ORPHANS),
    (
        &[BEGIN_DETACH, FINALIZE.writing_only(&[Marker]), RETRIED_INSERT],
        LATE_WRITES,
    ),
];

pub const SMALL: [Scenario; 27] = [
    COUNTERS,
    LOST_COUNTER,
    MUTEX,
    FAR_MUTEX,
    CHECKED_HOME,
    COPIES,
    UNEQUAL_COPIES,
    ADDING_COPIES,
    THREE,
    CROSSING,
    WRITER,
    READER,
    CLOSING,
    TAKEOVER,
    OLD_OWNER,
    LOST_VOTER,
    LOST_HOME,
    REFRESH,
    VALIDATION,
    MIRROR,
    DIVISION,
    STALE_MAP,
    STRIPES,
    PARTITION,
    MARKER,
    PENDING_DETACH,
    COMPLETE_DETACH,
];

pub const LARGE: [Scenario; 8] = [
    Scenario {
        name: "both-lost",
        until: 2,
        takeovers: &[A, B],
        ..LOST_VOTER
    },
    Scenario {
        name: "writer-and-lost-voter",
        takeovers: &[B],
        ..WRITER
    },
    Scenario {
        name: "two-takeovers",
        takeovers: &[A, A],
        until: 3,
        ..OLD_OWNER
    },
    Scenario {
        name: "divided-mirror",
        programs: &[
            Program::writing(&[Version]),
            Program::writing(&[Z]).checking(&[Version]),
        ],
        witnesses: &[A_MIRROR_CHECKS, AN_HEIR_INHERITS, A_VOTE_OUTLASTS_B],
        ..STRIPES
    },
    Scenario {
        name: "divided-voter",
        programs: &[Program::writing(&[X, Z, Y])],
        closes: &[B, D],
        witnesses: &[CLOSED_OVER_A_SOURCE, HEIRS_COOPERATE, A_VOTE_OUTLASTS_B],
        ..DIVISION
    },
    // The writer refers to an older row, so the owner of the version checks it, not the mirror.
    Scenario {
        name: "far-reference",
        programs: &[BEGIN_DETACH, REFER.writing_only(&[Other]).checking(&[X, Version])],
        until: 3,
        ..PENDING_DETACH
    },
    Scenario {
        name: "detach-and-lost-mirror",
        until: 3,
        takeovers: &[B],
        witnesses: &[A_REFRESH, A_SUCCESSOR_COMMITS],
        ..PENDING_DETACH
    },
    // Three commits in a row, or a retry after FINALIZE, outlast the first leases.
    Scenario {
        name: "late-retry",
        until: 3,
        renewals: 2,
        witnesses: &[FINALIZE_FOLLOWS],
        ..COMPLETE_DETACH
    },
];
