//! Pushdown: runs the program of a scan for one page, and isolates the node from its failures.

use std::panic::{AssertUnwindSafe, catch_unwind};

use meridian_types::{Program, StartProgram, is_table_key};

/// A program that has taken the first entries of a page.
pub(super) struct Evaluation {
    program: Box<dyn Program>,
    /// The output precedes the rows of a page, so after one declined entry it only filters.
    has_declined: bool,
    /// Whether that has taken any work.
    has_filtered: bool,
    has_panicked: bool,
    /// How many entries it has taken.
    pub taken: u64,
}

impl Evaluation {
    /// `None`: the page has rows only.
    pub fn start(start: Option<StartProgram>, program: &[u8]) -> Option<Self> {
        let start = start.filter(|_| !program.is_empty())?;
        Some(Self {
            program: catch_unwind(|| start(program)).ok()??,
            has_declined: false,
            has_filtered: false,
            has_panicked: false,
            taken: 0,
        })
    }

    /// As [`Program::reads_once`].
    pub fn reads_once(&self) -> bool {
        self.program.reads_once()
    }

    /// Whether it may take more entries.
    pub fn is_open(&self) -> bool {
        !self.has_declined || self.has_filtered
    }

    /// As [`Program::add`]. Only SQL engines can write the keys that it is given.
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Option<usize> {
        let mut work = None;
        if !self.has_declined && is_table_key(key) {
            let added = catch_unwind(AssertUnwindSafe(|| self.program.add(key, value)));
            self.has_panicked = added.is_err();
            work = added.ok().flatten();
        }
        self.has_declined = work.is_none();
        self.taken += u64::from(work.is_some());
        work
    }

    /// As [`Program::rejects`], for an entry that [`Self::add`] has declined.
    pub fn rejects(&mut self, key: &[u8], value: &[u8]) -> (bool, usize) {
        if self.has_panicked || !is_table_key(key) {
            return (false, 0);
        }
        let tested = catch_unwind(AssertUnwindSafe(|| self.program.rejects(key, value)));
        self.has_panicked = tested.is_err();
        let (is_rejected, work) = tested.unwrap_or_default();
        self.has_filtered |= work > 0;
        self.taken += u64::from(is_rejected);
        (is_rejected, work)
    }

    /// The rows and the bytes of the output so far.
    #[inline]
    pub fn size(&self) -> (u64, usize) {
        (self.program.rows(), self.program.bytes())
    }

    /// `None`: the page must be read again without the program.
    pub fn finish(self) -> Option<Vec<u8>> {
        let program = (!self.has_panicked).then_some(self.program)?;
        catch_unwind(AssertUnwindSafe(|| program.finish())).ok()?
    }
}
