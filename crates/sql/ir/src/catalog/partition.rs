//! Partitioned tables and their partitions.
//!
//! A partition is an ordinary table that names its parent and its bound. The parent lists no
//! partitions: the catalog's index finds them by their bounds. So finding, adding or dropping one
//! costs the same however many there are.
//!
//! A partitioned table stores nothing. Its hidden column is the *locator*: the whole key under
//! which a partition stores the row. Its first index is over that column, so whatever identifies a
//! row by its primary key also knows its partition. A declared primary key is a further index.
//!
//! A partition has the columns of its parent, by name, in any order. Each valid index, foreign key
//! and row trigger of the parent has a counterpart there, which names it as `inherited_from`.

mod bound;
mod pending;
mod pruning;
mod references;
mod tree;

use meridian_sql_functions::collation::{SORT_KEY, text_of};
use meridian_sql_functions::hashes::{as_hashed, partition_hash};
use meridian_sql_types::{Context, Datum, Oid, SqlResult};
use serde::{Deserialize, Serialize};

pub use self::bound::{Bound, BoundValue, RangeValue};
pub use self::pending::PendingDetach;
pub use self::pruning::Allowed;
pub(super) use self::references::class_of;
use super::key_form::change_fields;
use super::{Catalog, FieldPath, IndexColumn, Table};
use crate::expr::{Expr, Kind};

/// PARTITION BY.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionKey {
    /// How values choose a partition.
    pub strategy: Strategy,
    /// Its columns and expressions.
    pub parts: Vec<KeyPart>,
    /// A new number for each partition that comes or goes, and for each statement that must not
    /// miss one. So two such changes conflict.
    pub revision: u32,
}

/// The forms of partitioning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Strategy {
    /// LIST
    List,
    /// RANGE
    Range,
    /// HASH
    Hash,
}

/// A column or an expression of a partition key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyPart {
    /// What it is, and how its values are encoded.
    pub key: IndexColumn,
    /// The collation that orders its ranges, unless their bytes do. A nondeterministic one counts
    /// for every strategy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered_by: Option<String>,
    /// The fields of type `"char"` or `hstore` that have PostgreSQL's hashes. A key from before
    /// cluster version 21 names none, and hashes their stored bytes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub converted: Vec<FieldPath>,
}

/// PARTITION OF.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionOf {
    /// The partitioned table.
    pub parent: Oid,
    /// The rows that belong here.
    pub bound: Bound,
    /// A new number whenever another descriptor changes which rows these are (R36a).
    pub revision: u32,
}

impl Strategy {
    /// Its keyword, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Range => "range",
            Self::Hash => "hash",
        }
    }
}

impl KeyPart {
    /// Bytes that sort as the values do. None is a prefix of others.
    pub fn encode(&self, value: &Datum, context: &Context) -> SqlResult<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(name) = self
            .ordered_by
            .as_ref()
            .filter(|_| !value.is_null() && self.key.form.is_deterministic())
        {
            let mut text = value.clone();
            self.key.form.unpad(&mut text);
            let sort_key = (SORT_KEY.call)(context, &[text, Datum::text(name.as_str())])?;
            self.key.append(&sort_key, &mut bytes);
        }
        self.key.append(value, &mut bytes);
        Ok(bytes)
    }

    /// The string in `sort_key(string, collation)`, if that collation orders its ranges. The binder
    /// puts this call around both sides of a comparison such as `<`.
    pub fn collated_text<'e>(&self, side: &'e Expr) -> Option<&'e Expr> {
        let (function, text, collation) = side.as_binary()?;
        let is_own = collation.as_constant()?.as_text()? == self.ordered_by.as_deref()?;
        if !is_own || function.name != SORT_KEY.name || text.ty.oid.element().is_some() {
            return None;
        }
        // Such a cast removes at most the padding, as the encoding does.
        let is_string = |input: &Expr| matches!(input.ty.oid, Oid::VARCHAR | Oid::BPCHAR | Oid::NAME);
        Some(match &text.kind {
            Kind::Cast { input, .. } if text.ty.oid == Oid::TEXT && is_string(input) => &**input,
            _ => text,
        })
    }

    /// The text that has this sort key, in which it follows the first zero byte. `None` if the
    /// encoding would take its end for padding, and so give it another place in the order. Under
    /// a nondeterministic collation, the key stands for all texts that have it.
    pub fn text_with_sort_key(&self, sort_key: &Datum) -> Option<Datum> {
        let Datum::Bytea(bytes) = sort_key else {
            return None;
        };
        if !self.key.form.is_deterministic() {
            return Some(sort_key.clone());
        }
        let text = text_of(bytes)?;
        (self.key.form.unpadded.is_empty() || !text.ends_with(' ')).then(|| Datum::text(text))
    }
}

impl PartitionKey {
    /// The hash of a value for each part.
    pub fn hash(&self, values: &[Datum]) -> u64 {
        let mut values = values.to_vec();
        for (part, value) in self.parts.iter().zip(&mut values) {
            part.key.form.normalize(value);
            for path in &part.converted {
                change_fields(value, path, as_hashed);
            }
        }
        partition_hash(&values)
    }

    /// The expressions among its parts, as SQL.
    pub fn expressions(&self) -> impl Iterator<Item = &String> {
        self.parts.iter().filter_map(|part| part.key.expression.as_ref())
    }
}

impl Table {
    /// Whether it has PARTITION BY, and so stores no rows.
    #[inline]
    pub fn is_partitioned(&self) -> bool {
        self.partition_key.is_some()
    }

    /// The table of which it is a partition.
    pub fn parent(&self) -> Option<Oid> {
        self.partition_of.as_ref().map(|of| of.parent)
    }

    /// The part of its parent for which its index, foreign key or trigger with this OID stands.
    pub fn inherited_from(&self, part: Oid) -> Option<Oid> {
        let indexes = self
            .indexes
            .iter()
            .filter(|index| index.replaces.is_none())
            .map(|index| (index.oid, index.inherited_from));
        let keys = self.foreign_keys.iter().map(|key| (key.oid, key.inherited_from));
        let triggers = self
            .triggers
            .iter()
            .map(|trigger| (trigger.oid, trigger.inherited_from));
        indexes
            .chain(keys)
            .chain(triggers)
            .find(|(oid, _)| *oid == part)?
            .1
    }

    /// The position of the locator, if it is partitioned.
    pub fn locator(&self) -> Option<usize> {
        let hidden = || self.columns.iter().position(|column| column.is_hidden);
        self.is_partitioned().then(hidden).flatten()
    }

    /// The position of the column that has this id in another table of its partition tree.
    pub fn position_like(&self, other: &Self, id: u32) -> Option<usize> {
        match self.oid == other.oid {
            true => self.position(id),
            false => {
                let name = &other.column(id).filter(|column| !column.is_hidden)?.name;
                let mut columns = self.columns.iter();
                columns.position(|column| !column.is_hidden && column.name == *name)
            }
        }
    }

    /// The ids of such columns. 0 stays 0.
    pub fn ids_like(&self, other: &Self, ids: &[u32]) -> Vec<u32> {
        let own = |id: &u32| Some(self.columns.get(self.position_like(other, *id)?)?.id);
        ids.iter().map(|id| own(id).unwrap_or_default()).collect()
    }
}

impl Catalog {
    /// The partition of a table to which the row with these values of the key belongs.
    pub fn partition_for(
        &self,
        parent: &Table,
        values: &[Datum],
        context: &Context,
    ) -> SqlResult<Option<&Table>> {
        let Some(key) = &parent.partition_key else {
            return Ok(None);
        };
        let found = match key.strategy {
            Strategy::Hash => self.partition_with_hash(parent.oid, key.hash(values)),
            Strategy::Range if values.iter().any(Datum::is_null) => None,
            Strategy::List | Strategy::Range => {
                let mut point = Vec::new();
                for (part, value) in key.parts.iter().zip(values) {
                    point.push(bound::VALUE);
                    point.extend(part.encode(value, context)?);
                }
                self.partition_at(parent.oid, &point)
            }
        };
        Ok(found.or_else(|| self.default_partition(parent.oid)))
    }
}
