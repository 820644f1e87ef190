//! `PARTITION BY`, and the bounds of partitions.

use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;

use super::Parser;
use crate::ast::{BoundTable, IndexElement, IndexKey, PartitionBound, PartitionBy, QualifiedName};

impl Parser<'_> {
    /// What follows `PARTITION BY`.
    pub(super) fn partition_by(&mut self) -> SqlResult<PartitionBy> {
        Ok(PartitionBy {
            strategy: self.name()?,
            keys: self.tuple(Self::partition_key)?,
        })
    }

    /// It is also how an element of an index begins.
    pub(super) fn partition_key(&mut self) -> SqlResult<IndexElement> {
        Ok(IndexElement {
            key: match self.plain_call()? {
                Some(call) => IndexKey::Expr(call),
                None if self.at("(") => IndexKey::Expr(self.enclosed(Self::expr)?),
                None => IndexKey::Column(self.name()?),
            },
            collation: self.after("collate", Self::qualified_name)?,
            operator_class: self.when(self.is_name(0), Self::qualified_name)?,
            operator_class_parameters: Vec::new(),
            descending: None,
            nulls_first: None,
        })
    }

    /// The bound that follows the name of a table.
    pub(super) fn bound_table(&mut self, name: QualifiedName) -> SqlResult<BoundTable> {
        let location = self.location();
        let bound = match self.eat("default") {
            true => PartitionBound::Default,
            false => self.expect("for values").and_then(|()| self.bound_values())?,
        };
        Ok(BoundTable {
            name,
            bound,
            location,
        })
    }

    fn bound_values(&mut self) -> SqlResult<PartitionBound> {
        if self.eat("with") {
            return self.hash_bound();
        }
        let from = self.tuple_after("from", Self::expr)?;
        self.expect(if from.is_empty() { "in" } else { "to" })?;
        let values = self.tuple(Self::expr)?;
        Ok(match from.is_empty() {
            true => PartitionBound::List(values),
            false => PartitionBound::Range { from, to: values },
        })
    }

    fn hash_bound(&mut self) -> SqlResult<PartitionBound> {
        let (start, mut modulus, mut remainder) = (self.location(), None, None);
        for (name, number) in self.tuple(|parser| Ok((parser.name()?, parser.integer()?)))? {
            let slot = match name.value.as_str() {
                "modulus" => &mut modulus,
                "remainder" => &mut remainder,
                other => {
                    let what = format!("unrecognized hash partition bound specification \"{other}\"");
                    return Err(self.error(name.location, state::SYNTAX_ERROR, &what));
                }
            };
            if slot.replace(number).is_some() {
                let what = format!("{} for hash partition provided more than once", name.value);
                return Err(self.error(name.location, state::DUPLICATE_OBJECT, &what));
            }
        }
        let missing = |name: &str| {
            let what = format!("{name} for hash partition must be specified");
            self.error(start, state::SYNTAX_ERROR, &what)
        };
        Ok(PartitionBound::Hash {
            modulus: modulus.ok_or_else(|| missing("modulus"))?,
            remainder: remainder.ok_or_else(|| missing("remainder"))?,
        })
    }
}
