//! The large objects that a transaction has open.

use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use rpds::RedBlackTreeMapSync;

/// So many take about 30 MB. Some drivers close none before the transaction ends.
const MAX_OPEN: usize = 1 << 18;

/// What `lo_open` has opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptor {
    /// The object.
    pub oid: Oid,
    /// Where the next read or write begins.
    pub position: i64,
    /// `None` if it may write. Otherwise the object as it was opened.
    pub version: Option<Version>,
}

/// A version of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// That of its row.
    pub xmin: u32,
    /// A snapshot that has it, unless the transaction has written it.
    pub snapshot: u64,
}

/// The descriptors by their numbers. A clone shares them, so a savepoint copies nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Descriptors {
    /// Each with how many were opened before it, since numbers are used again.
    open: RedBlackTreeMapSync<i32, (u64, Descriptor)>,
    opened: u64,
}

impl Descriptors {
    /// Adds one under the least free number, and returns that.
    pub fn open(&mut self, descriptor: Descriptor) -> SqlResult<i32> {
        if self.open.size() >= MAX_OPEN {
            let what = format!("a transaction can have at most {MAX_OPEN} large objects open");
            return Err(SqlError::over_limit(what).hint("Close them with lo_close."));
        }
        let end = self.open.last().map_or(0, |(last, _)| last + 1);
        let number = match end as usize == self.open.size() {
            true => end,
            false => (0..end).find(|free| !self.open.contains_key(free)).unwrap_or(end),
        };
        self.open.insert_mut(number, (self.opened, descriptor));
        self.opened += 1;
        Ok(number)
    }

    /// The one with this number.
    pub fn get(&self, number: i32) -> SqlResult<Descriptor> {
        let found = self.open.get(&number).map(|(_, descriptor)| *descriptor);
        found.ok_or_else(|| {
            let what = format!("invalid large-object descriptor: {number}");
            SqlError::new(state::UNDEFINED_OBJECT, what)
        })
    }

    /// Sets the position of one.
    pub fn seek(&mut self, number: i32, position: i64) {
        if let Some((_, descriptor)) = self.open.get_mut(&number) {
            descriptor.position = position;
        }
    }

    /// Closes one.
    pub fn close(&mut self, number: i32) -> SqlResult<()> {
        self.get(number)?;
        self.open.remove_mut(&number);
        Ok(())
    }

    /// Closes those of an object.
    pub fn close_all_of(&mut self, oid: Oid) {
        self.close_if(|(_, descriptor)| descriptor.oid == oid);
    }

    /// Closes those that were opened since an `earlier` state. The others keep their positions, as
    /// they do when PostgreSQL rolls a subtransaction back.
    pub fn close_since(&mut self, earlier: &Self) {
        if self.opened > earlier.opened {
            self.close_if(|(order, _)| *order >= earlier.opened);
        }
    }

    fn close_if(&mut self, is_meant: impl Fn(&(u64, Descriptor)) -> bool) {
        let meant = self.open.iter().filter(|(_, open)| is_meant(open));
        for number in Vec::from_iter(meant.map(|(number, _)| *number)) {
            self.open.remove_mut(&number);
        }
    }
}
