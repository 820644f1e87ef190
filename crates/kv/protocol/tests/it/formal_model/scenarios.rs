//! The sizes of the model: which transactions run, for how long, and with which faults.

use meridian_types::mutation::{Rule, is_broken};

use super::invariants::{
    A_COPY_COMMITS, A_RECORD_IS_LOST, A_REFRESH, A_REPEATS, A_SUCCESSOR_CLOSES, A_SUCCESSOR_COMMITS,
    ALL_COMMIT, AN_ABORT, B_REPEATS, BOTH_REPEAT, CLOSED_OVER_A_VOTE, TWO_COMMIT, Witness,
};
use super::state::Range::{A, B};
use super::state::{AttemptId, Committed, OwnerId, Range};

/// What a transaction does. It has read all of its keys.
#[derive(Clone, Copy)]
pub struct Program {
    /// The first of them is its home, unless another range is far.
    pub writes: &'static [Range],
    /// Read for update, or by a serializable transaction.
    pub checks: &'static [Range],
    pub refresh: Option<Refresh>,
    /// R26: the written keys to which it adds 1.
    pub adds: &'static [Range],
    /// R26: its other reads, which count only if an addition is repeated.
    pub reads: &'static [Range],
    /// A range that it does not write, and that is the farthest.
    pub far: Option<Range>,
    /// R22: the program whose id it has.
    pub copy_of: Option<usize>,
}

/// Who checks the time between the first snapshot and the start.
#[derive(Clone, Copy, PartialEq)]
pub enum Refresh {
    /// R25.
    ByOwners,
    /// R28.
    ByStorage,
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
    pub witnesses: &'static [Witness],
}

impl Program {
    pub fn keys(&self) -> impl Iterator<Item = Range> {
        self.writes.iter().chain(self.checks).copied()
    }

    pub fn crosses_ranges(&self) -> bool {
        self.writes.len() + self.checks.len() + self.reads.len() > 1
    }

    const fn writing(writes: &'static [Range]) -> Self {
        Self {
            writes,
            checks: &[],
            refresh: None,
            adds: &[],
            reads: &[],
            far: None,
            copy_of: None,
        }
    }

    const fn adding(self, adds: &'static [Range]) -> Self {
        Self { adds, ..self }
    }

    const fn reading(self, reads: &'static [Range]) -> Self {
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

    const fn checking(self, checks: &'static [Range]) -> Self {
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
        far.unwrap_or(program.writes[0])
    }

    pub fn attempt(&self, txn: usize, home: OwnerId) -> AttemptId {
        let original = self.programs[txn].copy_of.unwrap_or(txn);
        AttemptId { txn, original, home }
    }

    pub fn writes(&self, commit: &Committed, key: Range) -> bool {
        self.programs[commit.attempt.txn].writes.contains(&key)
    }
}

const PLAIN: Scenario = Scenario {
    name: "",
    programs: &[],
    until: 2,
    lead: 0,
    closes: &[],
    takeovers: &[],
    renewals: 0,
    witnesses: &[],
};

/// Two commits across the same ranges, with different homes.
const CROSSING: Scenario = Scenario {
    name: "crossing",
    programs: &[Program::writing(&[A, B]), Program::writing(&[B, A])],
    until: 3,
    lead: 1,
    closes: &[A, B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// A commit across ranges meets a writer at its participant.
const WRITER: Scenario = Scenario {
    name: "writer",
    programs: &[Program::writing(&[A, B]), Program::writing(&[B])],
    until: 3,
    closes: &[B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// The same, but the participant only holds a checked read.
const READER: Scenario = Scenario {
    name: "reader",
    programs: &[Program::writing(&[A]).checking(&[B]), Program::writing(&[B])],
    until: 3,
    takeovers: &[B],
    witnesses: &[ALL_COMMIT, AN_ABORT],
    ..PLAIN
};

/// Both ranges close during a commit. Leases end, and one is renewed.
const CLOSING: Scenario = Scenario {
    name: "closing",
    programs: &[Program::writing(&[A, B])],
    until: 4,
    closes: &[A, B],
    renewals: 1,
    witnesses: &[CLOSED_OVER_A_VOTE, AN_ABORT],
    ..PLAIN
};

/// Two writers of one key, and a takeover.
const TAKEOVER: Scenario = Scenario {
    name: "takeover",
    programs: &[Program::writing(&[A]), Program::writing(&[A])],
    until: 3,
    takeovers: &[A],
    witnesses: &[ALL_COMMIT, A_SUCCESSOR_COMMITS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The replaced owner goes on closing.
const OLD_OWNER: Scenario = Scenario {
    name: "old-owner",
    programs: &[Program::writing(&[A])],
    until: 4,
    closes: &[A],
    takeovers: &[A],
    witnesses: &[A_SUCCESSOR_COMMITS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The participant is taken over, and closes (R19).
const LOST_VOTER: Scenario = Scenario {
    name: "lost-voter",
    programs: &[Program::writing(&[A, B])],
    closes: &[B],
    takeovers: &[B],
    until: 3,
    witnesses: &[A_SUCCESSOR_CLOSES, AN_ABORT],
    ..PLAIN
};

/// The home is taken over while the participant closes.
const LOST_HOME: Scenario = Scenario {
    name: "lost-home",
    programs: &[Program::writing(&[A, B])],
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
        Program::writing(&[A, B]).refreshed(Refresh::ByOwners),
        Program::writing(&[B]),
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
        Program::writing(&[B]).refreshed(Refresh::ByStorage),
        Program::writing(&[A, B]),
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
        Program::writing(&[A]).checking(&[B]),
        Program::writing(&[B]).checking(&[A]),
        Program::writing(&[B]),
    ],
    until: 3,
    witnesses: &[TWO_COMMIT, AN_ABORT],
    ..PLAIN
};

/// Two commits add to both keys, with different homes (R26).
const COUNTERS: Scenario = Scenario {
    name: "counters",
    programs: &[
        Program::writing(&[A, B]).adding(&[A, B]),
        Program::writing(&[B, A]).adding(&[A, B]),
    ],
    witnesses: &[BOTH_REPEAT, AN_ABORT],
    ..PLAIN
};

/// A participant builds on its own record, and is taken over.
const LOST_COUNTER: Scenario = Scenario {
    name: "lost-counter",
    programs: &[
        Program::writing(&[A, B]).adding(&[B]),
        Program::writing(&[B]).adding(&[B]),
    ],
    takeovers: &[B],
    witnesses: &[B_REPEATS, A_RECORD_IS_LOST],
    ..PLAIN
};

/// The home's counter is a mutex for a key of the participant.
const MUTEX: Scenario = Scenario {
    name: "mutex",
    programs: &[
        Program::writing(&[A]).adding(&[A]).reading(&[B]),
        Program::writing(&[A, B]).adding(&[A]),
    ],
    witnesses: &[A_REPEATS, AN_ABORT],
    ..PLAIN
};

/// The participant's counter is a mutex for a key of the home, which is only read.
const FAR_MUTEX: Scenario = Scenario {
    name: "far-mutex",
    programs: &[
        Program::writing(&[B]).adding(&[B]).reading(&[A]).far_from(A),
        Program::writing(&[A, B]).adding(&[B]),
    ],
    witnesses: &[B_REPEATS, AN_ABORT],
    ..PLAIN
};

/// Write skew, in which each home is only checked.
const CHECKED_HOME: Scenario = Scenario {
    name: "checked-home",
    programs: &[
        Program::writing(&[B]).checking(&[A]).far_from(A),
        Program::writing(&[A]).checking(&[B]).far_from(B),
    ],
    until: 3,
    closes: &[B],
    witnesses: &[ALL_COMMIT, CLOSED_OVER_A_VOTE, AN_ABORT],
    ..PLAIN
};

/// Two copies of a transaction with different homes (R22).
const COPIES: Scenario = Scenario {
    name: "copies",
    programs: &[Program::writing(&[A, B]), Program::writing(&[B, A]).copy_of(0)],
    until: 3,
    witnesses: &[A_COPY_COMMITS, AN_ABORT],
    ..PLAIN
};

/// Only one of two copies checks the far range.
const UNEQUAL_COPIES: Scenario = Scenario {
    name: "unequal-copies",
    programs: &[
        Program::writing(&[A]).checking(&[B]).far_from(B),
        Program::writing(&[A]).copy_of(0),
    ],
    ..COPIES
};

pub const SMALL: [Scenario; 18] = [
    COUNTERS,
    LOST_COUNTER,
    MUTEX,
    FAR_MUTEX,
    CHECKED_HOME,
    COPIES,
    UNEQUAL_COPIES,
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
];

pub const LARGE: [Scenario; 3] = [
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
];
