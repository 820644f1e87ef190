//! Allocates the OIDs of new objects, storage ids and job ids.
//!
//! A process reserves them in blocks, each in a transaction of its own. So open transactions never
//! take the same number, and do not conflict about the counter.
//!
//! Invariant: a new number is above all those in the statement's catalog. The generations of a
//! sequence rely on that, and so does the order in which objects are listed.

use std::ops::Range;

use futures::lock::Mutex;
use meridian_sql_ir::catalog;
use meridian_sql_ir::store::{Begin, Store};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlResult, random};

use super::Ddl;

/// The fewest and the most numbers that one reservation takes from the counter.
const BLOCK: u32 = 64;
const MAX_BLOCK: u32 = 16_384;
/// How often a reservation is tried while other processes make theirs.
const ATTEMPTS: u64 = 100;

/// The numbers that a process has reserved in one database, and not handed out yet.
#[derive(Default)]
pub struct Numbers(Mutex<Block>);

#[derive(Default)]
struct Block {
    left: Range<u32>,
    /// How many numbers were handed out. Those that the invariant has skipped do not count.
    used: u32,
}

impl Numbers {
    /// One or more numbers for a statement, none of them below `least`.
    pub(crate) async fn take(&self, store: &dyn Store, least: u32) -> SqlResult<Range<u32>> {
        let mut block = self.0.lock().await;
        block.left.start = block.left.start.max(least);
        if block.left.is_empty() {
            // A statement waits for each reservation, so they become rarer with use.
            let count = (2 * block.used).clamp(BLOCK, MAX_BLOCK);
            match reserve(store, count, least).await? {
                (left, true) => *block = Block { left, used: 0 },
                // Until the catalog exists, other programs may still delete the counter.
                (reserved, false) => return Ok(reserved),
            }
        }
        block.used += 1;
        block.left.start += 1;
        Ok(block.left.start - 1..block.left.start)
    }
}

/// Commits [`catalog::take_numbers`].
async fn reserve(store: &dyn Store, count: u32, least: u32) -> SqlResult<(Range<u32>, bool)> {
    let (mut begin, mut attempt) = (Begin::default(), 0);
    loop {
        attempt += 1;
        let txn = store.begin(begin).await?;
        let taken = catalog::take_numbers(&*txn, count, least).await?;
        let Err(error) = txn.commit().await else {
            return Ok(taken);
        };
        // If it was committed after all, a block stays unused.
        let may_repeat = error.is_refusal() || error.code == state::TRANSACTION_RESOLUTION_UNKNOWN;
        if attempt >= ATTEMPTS || !may_repeat {
            return Err(error);
        }
        begin = Begin::after(&error);
        store.sleep(random::identifier() % attempt).await;
    }
}

impl Ddl<'_> {
    /// The OID for a new object.
    pub(crate) async fn oid(&mut self) -> SqlResult<Oid> {
        if self.taken.is_empty() {
            self.taken = Box::pin(self.take_numbers()).await?;
        }
        self.taken.start += 1;
        Ok(Oid(self.taken.start - 1))
    }

    async fn take_numbers(&mut self) -> SqlResult<Range<u32>> {
        let least = match self.taken.end {
            0 => self.catalog.unused_number(),
            end => end,
        };
        if self
            .run
            .txn
            .validation()
            .and_then(|validation| validation.snapshot())
            .is_some()
        {
            return self.numbers.take(&*self.run.session.store, least).await;
        }
        // The cluster may have nodes of an earlier release, which fail on a counter that is stored
        // without a version.
        self.touch().await?;
        Ok(catalog::take_numbers(&*self.run.txn, BLOCK, least).await?.0)
    }
}
