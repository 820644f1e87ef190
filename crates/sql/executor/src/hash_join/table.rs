//! The build side of a hash join: right rows by their keys.

use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::Join;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult};

use super::keeps_lone_right;
use crate::pace;
use crate::sort::key_positions;
use crate::spill::Spill;
use crate::stream::Cursor;
use crate::tables::{Flat, Index, eval_into, hash_key, is_same_key};

#[derive(Clone, Copy, Default)]
struct Link {
    /// The next row with the same key. It comes later, so 0 stands for none.
    next: u32,
    is_matched: bool,
}

pub(super) struct Table<'a> {
    join: &'a Join,
    /// The rows, each followed by the values of `computed`.
    rows: Flat<Datum>,
    key_positions: Vec<usize>,
    /// The keys that are not columns.
    computed: Vec<&'a Expr>,
    /// The first row of each key. A join without keys has one key without columns.
    index: Index,
    links: Vec<Link>,
    held: Held,
}

impl<'a> Table<'a> {
    /// Takes rows until they end or memory is full.
    pub(super) async fn load(
        join: &'a Join,
        right: &mut Cursor<'_>,
        spill: &Spill,
        env: &Env,
    ) -> SqlResult<Self> {
        let (key_positions, computed) = key_positions(join.keys.iter().map(|(_, key)| key), join.right_width);
        let mut table = Self {
            join,
            rows: Flat::new(join.right_width + computed.len()),
            key_positions,
            computed,
            index: Index::new(),
            links: Vec::new(),
            held: spill.hold(),
        };
        let mut computed = Row::new();
        while !spill.is_table_full(table.len(), &table.held)
            && let Some(row) = right.next().await?
        {
            table.push(row, &mut computed, env)?;
        }
        Ok(table)
    }

    #[inline]
    fn push(&mut self, mut row: Row, computed: &mut Row, env: &Env) -> SqlResult<()> {
        row.resize(self.join.right_width, Datum::Null);
        if !self.computed.is_empty() {
            eval_into(computed, self.computed.iter().copied(), &row, env)?;
            self.held.add_values(computed, 0)?;
        }
        let has_null = |at: &usize| row.get(*at).is_some_and(Datum::is_null);
        if self.key_positions.iter().any(has_null) && !keeps_lone_right(self.join.kind) {
            return Ok(());
        }
        self.held.add_values(&row, Index::SLOT + size::slot::<Link>())?;
        self.rows.push(row.into_iter().chain(computed.drain(..)));
        Ok(())
    }

    /// Indexes the rows. From last to first, so that those of a key are found in their order.
    pub(super) async fn index(&mut self) -> SqlResult<()> {
        self.links = vec![Link::default(); self.len()];
        for (position, link) in self.links.iter_mut().enumerate().rev() {
            let key_of = |position| key(self.rows.get(position), &self.key_positions);
            // NULL equals nothing.
            if !key_of(position).any(Datum::is_null) {
                let is_equal = |other| {
                    let mut pairs = key_of(position).zip(key_of(other));
                    pairs.all(|(a, b)| is_same_key([a], std::slice::from_ref(b)))
                };
                let next = self
                    .index
                    .insert(hash_key(key_of(position)), position, is_equal)?;
                link.next = next.unwrap_or(0);
            }
            pace(1).await;
        }
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    pub(super) fn row(&self, position: usize) -> &[Datum] {
        self.rows
            .get(position)
            .get(..self.join.right_width)
            .unwrap_or_default()
    }

    /// The first row with a key.
    #[inline]
    pub(super) fn first(&self, wanted: &[Datum]) -> Option<usize> {
        let is_wanted = |position| is_same_key(key(self.rows.get(position), &self.key_positions), wanted);
        self.index.find(hash_key(wanted), is_wanted)
    }

    /// The next row with the same key.
    #[inline]
    pub(super) fn next(&self, position: usize) -> Option<usize> {
        self.links
            .get(position)
            .map(|link| link.next as usize)
            .filter(|next| *next > 0)
    }

    #[inline]
    pub(super) fn is_matched(&self, position: usize) -> bool {
        self.links.get(position).is_some_and(|link| link.is_matched)
    }

    #[inline]
    pub(super) fn mark(&mut self, position: usize) {
        if let Some(link) = self.links.get_mut(position) {
            link.is_matched = true;
        }
    }

    pub(super) async fn discard(self) {
        self.rows.discard().await;
    }
}

#[inline]
fn key<'a>(row: &'a [Datum], positions: &'a [usize]) -> impl Iterator<Item = &'a Datum> {
    positions.iter().filter_map(|position| row.get(*position))
}
