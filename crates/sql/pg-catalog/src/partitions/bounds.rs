//! The bound of a partition as SQL: its FOR VALUES clause, and the condition that its rows meet.

use meridian_sql_binder::deparse::format_type;
use meridian_sql_ir::catalog::partition::{Bound, BoundValue, RangeValue, Strategy};
use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_types::encoding::row;
use meridian_sql_types::{Datum, Oid, SqlResult, Type};

use super::as_index;
use crate::collations::{collation_of, default_collation};
use crate::{expressions, indexes, names, search_path};

const OF_PARTITION: &str = "-- bound of ";

/// What stands for PostgreSQL's node tree. The text of a bound depends on the session's settings.
pub(crate) fn node_tree(table: &Table) -> Option<String> {
    table
        .listed_place()
        .map(|_| format!("{OF_PARTITION}{}", table.oid))
}

/// The clause for a [`node_tree`]. `None`: it is another tree.
pub(crate) fn shown_tree(env: &Env, tree: &str) -> Option<SqlResult<Datum>> {
    let table = env
        .catalog
        .table(Oid(tree.strip_prefix(OF_PARTITION)?.parse().ok()?));
    let place = table.and_then(Table::listed_place);
    let found = place.and_then(|of| Some((Key::of(env, env.catalog.table(of.parent)?)?, &of.bound)));
    Some(found.map_or(Ok(Datum::Null), |(key, bound)| key.clause(bound).map(Datum::text)))
}

/// The condition for the rows of a partition, with those of its ancestors, unless all rows fit.
pub(super) fn constraint(env: &Env, table: &Table) -> SqlResult<Option<String>> {
    condition_of(env, table, |_| true)
}

/// The same without the conditions on hashes, which name the OID of a parent. No dump keeps that.
pub fn lasting_partition_condition(env: &Env, table: &Table) -> SqlResult<Option<String>> {
    condition_of(env, table, |key| key.strategy != Strategy::Hash)
}

fn condition_of(env: &Env, table: &Table, counts: fn(&Key<'_>) -> bool) -> SqlResult<Option<String>> {
    let (mut all, mut below) = (Vec::new(), table);
    for parent in env.catalog.listed_ancestors(table) {
        if let Some((key, of)) = Key::of(env, parent).filter(counts).zip(below.listed_place()) {
            all = [key.conditions(&of.bound)?, all].concat();
        }
        below = parent;
    }
    Ok(connected(all, "AND"))
}

fn connected(mut conditions: Vec<String>, word: &str) -> Option<String> {
    match conditions.len() {
        0 | 1 => conditions.pop(),
        _ => Some(format!("({})", conditions.join(&format!(" {word} ")))),
    }
}

fn decoded(value: &BoundValue) -> SqlResult<Datum> {
    Ok(row::decode(&value.value)?
        .pop()
        .map_or(Datum::Null, |(_, value)| value))
}

/// The key of a partitioned table.
struct Key<'a> {
    env: &'a Env,
    table: &'a Table,
    strategy: Strategy,
    parts: Vec<Part<'a>>,
}

/// A column or an expression of a key.
struct Part<'a> {
    env: &'a Env,
    text: String,
    /// Its type and its collation.
    column: Column,
    /// Whether its operator class has the operators `~<~` and `~>~`.
    is_bytewise: bool,
    /// Whether the key gives it another collation.
    has_collate: bool,
}

impl<'a> Key<'a> {
    fn of(env: &'a Env, table: &'a Table) -> Option<Self> {
        let key = table.partition_key.as_ref()?;
        let index = as_index(key);
        let parts = index.columns.iter().zip(indexes::columns_of(env, table, &index));
        let parts = parts.map(|(part, column)| Part {
            env,
            text: match &part.expression {
                Some(text) => expressions::shown(env, Some(table), text, None, false),
                None => names::column_list(env, table, &[part.column]),
            },
            column,
            has_collate: part.collation.is_some(),
            is_bytewise: (part.operator_class.as_ref()).is_some_and(|name| name.ends_with("_pattern_ops")),
        });
        Some(Self {
            env,
            table,
            strategy: key.strategy,
            parts: parts.collect(),
        })
    }

    fn clause(&self, bound: &Bound) -> SqlResult<String> {
        let end = |values: &[RangeValue]| {
            let texts = self.parts.iter().zip(values).map(|(part, value)| match value {
                RangeValue::Min => Ok("MINVALUE".to_owned()),
                RangeValue::Value(value) => Ok(part.literal(decoded(value)?).0),
                RangeValue::Max => Ok("MAXVALUE".to_owned()),
            });
            SqlResult::Ok(texts.collect::<SqlResult<Vec<_>>>()?.join(", "))
        };
        Ok(match bound {
            Bound::Default => "DEFAULT".to_owned(),
            Bound::List(values) => {
                let pairs = self.parts.iter().cycle().zip(values);
                let texts = pairs.map(|(part, value)| Ok(part.literal(decoded(value)?).0));
                format!(
                    "FOR VALUES IN ({})",
                    texts.collect::<SqlResult<Vec<_>>>()?.join(", ")
                )
            }
            Bound::Range { from, to } => format!("FOR VALUES FROM ({}) TO ({})", end(from)?, end(to)?),
            Bound::Hash { modulus, remainder } => {
                format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
            }
        })
    }

    /// The conditions that the rows within a bound meet together.
    fn conditions(&self, bound: &Bound) -> SqlResult<Vec<String>> {
        Ok(match bound {
            Bound::Default => {
                let taken = connected(self.outside_default()?, "AND");
                Vec::from_iter(taken.map(|taken| format!("(NOT {taken})")))
            }
            Bound::List(values) => self.in_list(values.iter())?,
            Bound::Range { from, to } => [self.not_null(), self.in_range(from, to)?].concat(),
            Bound::Hash { modulus, remainder } => {
                let parts = Vec::from_iter(self.parts.iter().map(|part| part.text.as_str())).join(", ");
                let oid = self.table.oid;
                vec![format!(
                    "satisfies_hash_partition('{oid}'::oid, {modulus}, {remainder}, {parts})"
                )]
            }
        })
    }

    /// The conditions for the rows of all other partitions.
    fn outside_default(&self) -> SqlResult<Vec<String>> {
        let (mut values, mut ranges) = (Vec::new(), Vec::new());
        for partition in self.env.catalog.partitions(self.table.oid) {
            match partition.bound() {
                Some(Bound::List(own)) => values.extend(own),
                Some(Bound::Range { from, to }) => {
                    let within = connected(self.in_range(from, to)?, "AND");
                    ranges.extend(within.or_else(|| connected(self.not_null(), "AND")));
                }
                Some(Bound::Default | Bound::Hash { .. }) | None => {}
            }
        }
        if self.strategy == Strategy::List {
            values.sort_by_key(|value| &value.key);
            return self.in_list(values.into_iter());
        }
        Ok(connected(ranges, "OR").map_or_else(Vec::new, |any| [self.not_null(), vec![any]].concat()))
    }

    fn not_null(&self) -> Vec<String> {
        Vec::from_iter(self.parts.iter().map(|part| part.tested_for_null(false)))
    }

    fn in_list<'v>(&self, values: impl Iterator<Item = &'v BoundValue>) -> SqlResult<Vec<String>> {
        let values = values.map(decoded).collect::<SqlResult<Vec<_>>>()?;
        let (nulls, values): (Vec<_>, Vec<_>) = values.into_iter().partition(Datum::is_null);
        let Some(part) = self.parts.first() else {
            return Ok(Vec::new());
        };
        Ok(match (part.equals_any(values), nulls.is_empty()) {
            (None, true) => Vec::new(),
            (Some(listed), true) => [self.not_null(), vec![listed]].concat(),
            (listed, false) => {
                let either = [part.tested_for_null(true)].into_iter().chain(listed);
                Vec::from_iter(connected(either.collect(), "OR"))
            }
        })
    }

    /// The parts in which the ends agree have that value. The others lie between them.
    fn in_range(&self, from: &[RangeValue], to: &[RangeValue]) -> SqlResult<Vec<String>> {
        let mut all = Vec::new();
        for (part, ends) in self.parts.iter().zip(from.iter().zip(to)) {
            match ends {
                (RangeValue::Value(from), RangeValue::Value(to)) if from.key == to.key => {
                    all.push(part.compared("=", decoded(from)?));
                }
                _ => break,
            }
        }
        let common = all.len();
        all.extend(self.within_end(from, common, true)?);
        all.extend(self.within_end(to, common, false)?);
        Ok(all)
    }

    /// Compares the parts after the first `common` with an end, in the manner of rows.
    fn within_end(&self, end: &[RangeValue], common: usize, is_lower: bool) -> SqlResult<Option<String>> {
        let (mut alternatives, mut equal) = (Vec::new(), Vec::new());
        for (at, (part, value)) in self.parts.iter().zip(end).enumerate().skip(common) {
            let RangeValue::Value(value) = value else { break };
            let symbol = match (is_lower, end.get(at + 1)) {
                (true, None | Some(RangeValue::Min)) => ">=",
                (true, Some(_)) => ">",
                (false, Some(RangeValue::Max)) => "<=",
                (false, _) => "<",
            };
            let (value, mut conditions) = (decoded(value)?, equal.clone());
            conditions.push(part.compared(symbol, value.clone()));
            alternatives.extend(connected(conditions, "AND"));
            equal.push(part.compared("=", value));
        }
        Ok(connected(alternatives, "OR"))
    }
}

impl Part<'_> {
    fn type_name(&self, ty: Type) -> String {
        format_type(&self.env.catalog, &search_path(self.env), ty)
    }

    /// A value without its type, and whether it needs a cast to have that.
    fn literal(&self, value: Datum) -> (String, bool) {
        let (is_null, ty) = (value.is_null(), self.column.ty);
        let written = |ty: Type| {
            let text = expressions::bound_text(self.env, &[], &Expr::constant(value.clone(), ty))?;
            Some(match text.strip_suffix(&format!("::{}", self.type_name(ty))) {
                Some(bare) => (bare.to_owned(), true),
                None if self.column.domain.is_some() && !is_null => (format!("'{text}'"), true),
                None => (text, false),
            })
        };
        // The name of a built-in object or of a role is written as its number.
        written(ty)
            .or_else(|| written(Oid::OID.into()))
            .unwrap_or_default()
    }

    fn constant(&self, value: Datum) -> String {
        let (mut text, needs_cast) = self.literal(value);
        if needs_cast {
            text += &format!("::{}", self.type_name(self.column.declared()));
        }
        let is_usual = collation_of(&self.column) == default_collation(self.column.ty.oid);
        let collation = self.column.collation.as_ref().filter(|_| !is_usual);
        text.extend(crate::collations::clause(self.env, collation));
        text
    }

    /// The part, with the type that its operators take.
    fn operand(&self) -> String {
        match self.column.ty.oid {
            Oid::VARCHAR => format!("({})::text", self.text),
            ty if self.has_collate || self.column.domain.is_some() => {
                format!("({})::{}", self.text, self.type_name(ty.into()))
            }
            _ => self.text.clone(),
        }
    }

    /// `IS NULL` would look at the fields of a composite value.
    fn tested_for_null(&self, is_null: bool) -> String {
        let test = match (self.column.ty.oid.is_row(), is_null) {
            (false, true) => "IS NULL",
            (false, false) => "IS NOT NULL",
            (true, true) => "IS NOT DISTINCT FROM NULL",
            (true, false) => "IS DISTINCT FROM NULL",
        };
        format!("({} {test})", self.text)
    }

    fn compared(&self, symbol: &str, value: Datum) -> String {
        let mark = if self.is_bytewise && symbol != "=" {
            "~"
        } else {
            ""
        };
        format!(
            "({} {mark}{symbol}{mark} {})",
            self.operand(),
            self.constant(value)
        )
    }

    fn equals_any(&self, values: Vec<Datum>) -> Option<String> {
        // There are no arrays of arrays.
        if values.len() < 2 || self.env.catalog.element_type(self.column.ty.oid).is_some() {
            return connected(
                values
                    .into_iter()
                    .map(|value| self.compared("=", value))
                    .collect(),
                "OR",
            );
        }
        let constants = Vec::from_iter(values.into_iter().map(|value| self.constant(value)));
        Some(format!(
            "({} = ANY (ARRAY[{}]))",
            self.operand(),
            constants.join(", ")
        ))
    }
}
