//! FOR VALUES: evaluates the bound of a partition, and checks it against the others.

use std::collections::BTreeSet;

use meridian_sql_executor::{Acting, encode_value};
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::catalog::partition::{Bound, BoundValue, KeyPart, PartitionKey, RangeValue, Strategy};
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_parser::ast::{self, ExprKind, PartitionBound};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::{invalid, invalid_table};
use crate::Ddl;

impl Ddl<'_> {
    /// The bound of a new partition with this name.
    pub(super) async fn partition_bound(
        &self,
        parent: &Table,
        of: &ast::BoundTable,
        name: &str,
    ) -> SqlResult<Bound> {
        let ast::BoundTable {
            name: _,
            bound,
            location,
        } = of;
        let key = parent.partition_key.as_ref();
        let key = key.ok_or_else(|| SqlError::internal("a bound for a table that is not partitioned"))?;
        let located = |error: SqlError| match error.position {
            None => error.at(location.position(self.text)),
            Some(_) => error,
        };
        let bound = self.evaluate_bound((parent, key), bound).await.map_err(located)?;
        self.check_bound(parent, &bound, name).map_err(located)?;
        Ok(bound)
    }

    async fn evaluate_bound(
        &self,
        (parent, key): (&Table, &PartitionKey),
        written: &PartitionBound,
    ) -> SqlResult<Bound> {
        match (written, key.strategy) {
            (PartitionBound::Default, Strategy::Hash) => Err(invalid_table(
                "a hash-partitioned table may not have a default partition",
            )),
            (PartitionBound::Default, _) => Ok(Bound::Default),
            (PartitionBound::Hash { modulus, remainder }, Strategy::Hash) => hash_bound(*modulus, *remainder),
            (PartitionBound::List(written), Strategy::List) => {
                let mut values = Vec::<BoundValue>::new();
                for (expr, part) in written.iter().zip(key.parts.iter().cycle()) {
                    values.push(self.stored_value(part, &self.bound_value(parent, part, expr).await?)?);
                }
                let mut seen = BTreeSet::new();
                values.retain(|value| seen.insert(value.key.clone()));
                Ok(Bound::List(values))
            }
            (PartitionBound::Range { from, to }, Strategy::Range) => {
                for (word, end) in [("FROM", from), ("TO", to)] {
                    if end.len() != key.parts.len() {
                        return Err(invalid_table(format!(
                            "{word} must specify exactly one value per partitioning column"
                        )));
                    }
                }
                Ok(Bound::Range {
                    from: self.range_end(parent, key, from).await?,
                    to: self.range_end(parent, key, to).await?,
                })
            }
            (_, strategy) => Err(invalid_table(format!(
                "invalid bound specification for a {} partition",
                strategy.name()
            ))),
        }
    }

    async fn range_end(
        &self,
        parent: &Table,
        key: &PartitionKey,
        written: &[ast::Expr],
    ) -> SqlResult<Vec<RangeValue>> {
        let mut end = Vec::new();
        for (expr, part) in written.iter().zip(&key.parts) {
            let value = match &expr.kind {
                ExprKind::Column(name) if *name == ["minvalue"] => RangeValue::Min,
                ExprKind::Column(name) if *name == ["maxvalue"] => RangeValue::Max,
                _ => match self.bound_value(parent, part, expr).await? {
                    Datum::Null => return Err(invalid("cannot specify NULL in range bound")),
                    value => RangeValue::Value(self.stored_value(part, &value)?),
                },
            };
            let word = match end.last() {
                Some(RangeValue::Min) if value != RangeValue::Min => "MINVALUE",
                Some(RangeValue::Max) if value != RangeValue::Max => "MAXVALUE",
                _ => {
                    end.push(value);
                    continue;
                }
            };
            let what = format!("every bound following {word} must also be {word}");
            return Err(self.error_at(state::DATATYPE_MISMATCH, what, expr.start()));
        }
        Ok(end)
    }

    async fn bound_value(&self, parent: &Table, part: &KeyPart, expr: &ast::Expr) -> SqlResult<Datum> {
        let column = parent.column(part.key.column);
        let ty = column.map_or_else(
            || self.key_value(parent, &part.key).map(|key| key.ty),
            |column| Ok(column.declared()),
        )?;
        let value = {
            let mut binder = self.binder();
            let bound =
                binder.define_expression(expr, None, Some(self.catalog.base_type(ty)), "partition bound");
            let (_, value) = bound.map_err(|error| match error.code {
                state::UNDEFINED_COLUMN | state::UNDEFINED_TABLE => {
                    SqlError::no_feature("cannot use column reference in partition bound expression")
                        .at(error.position)
                }
                _ => error,
            })?;
            binder
                .coerce(value, ty, CastContext::Assignment)
                .map_err(|error| match error.code {
                    state::CANNOT_COERCE => {
                        let name = column
                            .map_or(part.key.expression.as_deref().unwrap_or_default(), |column| {
                                &column.name
                            });
                        let what = format!(
                            "specified value cannot be cast to type {} for column \"{name}\"",
                            binder.type_name(ty.oid)
                        );
                        self.error_at(state::DATATYPE_MISMATCH, what, expr.start())
                    }
                    _ => error,
                })?
        };
        let env = self.env();
        let value = optimize_expr(value, self.context, &env.catalog)?;
        self.run.eval_stored(&value, &[], &Acting::caller(env)).await
    }

    fn stored_value(&self, part: &KeyPart, value: &Datum) -> SqlResult<BoundValue> {
        Ok(BoundValue {
            value: encode_value(value),
            key: part.encode(value, self.context)?,
        })
    }

    fn check_bound(&self, parent: &Table, bound: &Bound, name: &str) -> SqlResult<()> {
        if bound.ends().is_some_and(|(from, to)| from >= to) {
            return Err(
                invalid(format!("empty range bound specified for partition \"{name}\""))
                    .detail("The lower bound is greater than or equal to the upper bound."),
            );
        }
        if let Bound::Hash { modulus, .. } = *bound
            && let Some(known) = (self.catalog.hash_moduli(parent.oid))
                .find(|known| known.max(&modulus) % known.min(&modulus) != 0)
        {
            return Err(
                invalid("every hash partition modulus must be a factor of the next larger modulus").detail(
                    format!(
                        "The new modulus is {modulus}, and an existing partition has the modulus {known}."
                    ),
                ),
            );
        }
        let overlaps = |table: &&Table| table.listed_place().is_some_and(|of| of.bound.overlaps(bound));
        let pending = self.catalog.pending_partition(parent.oid).filter(overlaps);
        let Some(other) = self.catalog.overlapping_partition(parent.oid, bound).or(pending) else {
            return Ok(());
        };
        Err(invalid(match bound {
            Bound::Default => format!(
                "partition \"{name}\" conflicts with existing default partition \"{}\"",
                other.name
            ),
            _ => format!("partition \"{name}\" would overlap partition \"{}\"", other.name),
        }))
    }
}

fn hash_bound(modulus: i32, remainder: i32) -> SqlResult<Bound> {
    if modulus <= 0 {
        return Err(invalid_table(
            "modulus for hash partition must be an integer value greater than zero",
        ));
    }
    if remainder >= modulus {
        return Err(invalid_table(
            "remainder for hash partition must be less than modulus",
        ));
    }
    Ok(Bound::Hash {
        modulus: modulus.unsigned_abs(),
        remainder: remainder.unsigned_abs(),
    })
}
