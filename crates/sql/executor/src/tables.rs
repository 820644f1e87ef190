//! Rows and hash tables in memory, without an allocation for each row. They grow and shrink in
//! small steps, so that no step blocks other tasks.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_types::interrupt;
use meridian_sql_types::memory::Held;
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use crate::pace;

const CHUNK_ROWS: usize = 256;
/// An index with more entries is divided into shards, which grow one by one.
const MAX_UNDIVIDED: usize = 14_000;
const SHARDS: usize = 256;

/// The hash of a key. It is the same in every run, because it decides what is spilled where.
#[inline]
pub(crate) fn hash_key<'a>(key: impl IntoIterator<Item = &'a Datum>) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    for value in key {
        match value {
            Datum::Int4(number) => hasher.write_i64((*number).into()),
            Datum::Int8(number) => hasher.write_i64(*number),
            value => {
                // The next interrupt point repeats a failure.
                let _ = interrupt::spend(value.steps());
                order::hash(value, &mut hasher);
            }
        }
    }
    hasher.finish()
}

/// Whether two keys are equal. NULLs are.
#[inline]
pub(crate) fn is_same_key<'a>(a: impl IntoIterator<Item = &'a Datum>, b: &[Datum]) -> bool {
    a.into_iter().zip(b).all(|pair| match pair {
        (Datum::Int4(a), Datum::Int4(b)) => a == b,
        (Datum::Int8(a), Datum::Int8(b)) => a == b,
        (Datum::Text(a), Datum::Text(b)) => a == b,
        (a, b) => order::compare(a, b).is_eq(),
    })
}

/// Replaces the values in `key` by those of some expressions.
#[inline]
pub(crate) fn eval_into<'a>(
    key: &mut Row,
    exprs: impl IntoIterator<Item = &'a Expr>,
    row: &[Datum],
    env: &Env,
) -> SqlResult<()> {
    key.clear();
    let mut scratch = env.context.memory.scratch();
    for expr in exprs {
        match expr.at_hand(row, env) {
            Some(value) => {
                interrupt::spend(value.steps())?;
                key.push(value.clone());
            }
            None => key.push(expr.eval_counted(row, env, &mut scratch)?),
        }
    }
    Ok(())
}

/// Rows of one width, one after another.
pub(crate) struct Flat<T> {
    chunks: Vec<Vec<T>>,
    width: usize,
    len: usize,
}

impl<T> Flat<T> {
    pub(crate) fn new(width: usize) -> Self {
        Self {
            chunks: Vec::new(),
            width,
            len: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Appends a row, which must have the width.
    #[inline]
    pub(crate) fn push(&mut self, row: impl IntoIterator<Item = T>) {
        if self.len.is_multiple_of(CHUNK_ROWS) {
            // Most tables are small.
            let rows = if self.len == 0 { 1 } else { CHUNK_ROWS };
            self.chunks.push(Vec::with_capacity(rows * self.width));
        }
        if let Some(chunk) = self.chunks.last_mut() {
            chunk.extend(row);
            debug_assert_eq!(chunk.len(), (self.len % CHUNK_ROWS + 1) * self.width);
        }
        self.len += 1;
    }

    #[inline]
    pub(crate) fn get(&self, position: usize) -> &[T] {
        let start = position % CHUNK_ROWS * self.width;
        let chunk = self.chunks.get(position / CHUNK_ROWS);
        chunk
            .and_then(|chunk| chunk.get(start..start + self.width))
            .unwrap_or_default()
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, position: usize) -> &mut [T] {
        let start = position % CHUNK_ROWS * self.width;
        let chunk = self.chunks.get_mut(position / CHUNK_ROWS);
        chunk
            .and_then(|chunk| chunk.get_mut(start..start + self.width))
            .unwrap_or_default()
    }

    /// Drops the rows, with interrupt points in between.
    pub(crate) async fn discard(self) {
        for chunk in self.chunks {
            drop(chunk);
            pace(CHUNK_ROWS / 2).await;
        }
    }
}

/// The position of a row, with a part of its hash.
#[derive(Clone, Copy)]
struct Slot {
    hash: u32,
    position: u32,
}

/// Finds the positions of rows by their hashes.
pub(crate) struct Index {
    /// One, or [`SHARDS`].
    shards: Vec<HashTable<Slot>>,
}

/// The table takes bits from both ends of a hash.
#[inline]
fn widened(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[inline]
fn shortened(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

impl Index {
    /// The memory for an entry in a table that has free slots and grows by doubling.
    pub(crate) const SLOT: usize = 3 * size_of::<Slot>();

    pub(crate) fn new() -> Self {
        Self {
            shards: vec![HashTable::new()],
        }
    }

    #[inline]
    fn shard(&self, hash: u32) -> usize {
        (hash >> 24) as usize & (self.shards.len() - 1)
    }

    #[inline]
    pub(crate) fn find(&self, hash: u64, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let hash = shortened(hash);
        let is_equal = |slot: &Slot| slot.hash == hash && is_wanted(slot.position as usize);
        let slot = self.shards.get(self.shard(hash))?.find(widened(hash), is_equal)?;
        Some(slot.position as usize)
    }

    /// Adds a position. If an equal row has one, replaces it and returns it.
    #[inline]
    pub(crate) fn insert(
        &mut self,
        hash: u64,
        position: usize,
        is_equal: impl Fn(usize) -> bool,
    ) -> SqlResult<Option<u32>> {
        let position = u32::try_from(position).map_err(|_| too_many_rows())?;
        if matches!(self.shards.as_slice(), [only] if only.len() >= MAX_UNDIVIDED) {
            self.divide();
        }
        let hash = shortened(hash);
        let shard = self.shard(hash);
        let is_equal = |slot: &Slot| slot.hash == hash && is_equal(slot.position as usize);
        let shard = self.shards.get_mut(shard);
        if let Some(slot) = shard.and_then(|shard| shard.find_mut(widened(hash), is_equal)) {
            return Ok(Some(std::mem::replace(&mut slot.position, position)));
        }
        self.place(Slot { hash, position });
        Ok(None)
    }

    #[inline]
    fn place(&mut self, slot: Slot) {
        let shard = self.shard(slot.hash);
        if let Some(shard) = self.shards.get_mut(shard) {
            shard.insert_unique(widened(slot.hash), slot, |slot| widened(slot.hash));
        }
    }

    #[cold]
    fn divide(&mut self) {
        let shards = (0..SHARDS).map(|_| HashTable::with_capacity(2 * MAX_UNDIVIDED / SHARDS));
        for slot in std::mem::replace(&mut self.shards, shards.collect())
            .into_iter()
            .flatten()
        {
            self.place(slot);
        }
    }
}

fn too_many_rows() -> SqlError {
    SqlError::over_limit("a hash table has too many rows").hint("Lower work_mem, so that they are spilled.")
}

/// Distinct keys, numbered in the order of their arrival.
pub(crate) struct KeyTable {
    pub(crate) keys: Flat<Datum>,
    index: Index,
}

impl KeyTable {
    pub(crate) fn new() -> Self {
        Self {
            keys: Flat::new(0),
            index: Index::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[Datum]) -> Option<usize> {
        self.index
            .find(hash, |position| is_same_key(self.keys.get(position), key))
    }

    /// Adds a key that it does not have, and returns its number. All keys have the same width.
    pub(crate) fn push(&mut self, hash: u64, key: &[Datum], held: &mut Held) -> SqlResult<usize> {
        held.add_values(key, Index::SLOT)?;
        let position = self.keys.len();
        self.index.insert(hash, position, |_| false)?;
        self.keys.width = key.len();
        self.keys.push(key.iter().cloned());
        Ok(position)
    }

    /// Adds a key if it is new. Returns whether it is.
    pub(crate) fn insert(&mut self, key: &[Datum], held: &mut Held) -> SqlResult<bool> {
        let hash = hash_key(key);
        match self.find(hash, key) {
            Some(_) => Ok(false),
            None => self.push(hash, key, held).map(|_| true),
        }
    }
}
