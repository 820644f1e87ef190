//! User-defined aggregates.
//!
//! Their functions may wait, which those of the aggregation operator cannot. So `array_agg`
//! collects the arguments, with all clauses of the call, and the aggregate reduces that array.

use std::sync::Arc;

use meridian_sql_ir::catalog::routine::{Aggregate, Support};
use meridian_sql_ir::expr::{Expr, Fold, Kind};
use meridian_sql_parser::ast::{Location, QualifiedName};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{Arguments, Clauses};
use crate::expr::row;
use crate::{Binder, Clause, is_polymorphic};

impl Binder<'_> {
    /// `call`: that of the aggregate as if it were a function.
    pub(super) fn user_aggregate(
        &mut self,
        mut call: Expr,
        mut clauses: Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        let Kind::Routine { callee, args } = &mut call.kind else {
            return Ok(call);
        };
        let routine = callee.routine.clone();
        let Some(aggregate) = &routine.aggregate else {
            return Ok(call);
        };
        if args.is_empty() != std::mem::take(&mut clauses.star) {
            let what = format!(
                "{}(*) must be used to call a parameterless aggregate function",
                routine.name
            );
            return Err(SqlError::wrong_object(what));
        }
        let given: Vec<Oid> = args.iter().map(|arg| arg.ty.oid).collect();
        let instance = self.instance(&routine.input_types(), &given).unwrap_or_default();
        let state = match aggregate.state_type {
            ty if is_polymorphic(ty) => self.instantiate(ty, instance)?,
            ty => self.base_of(ty),
        };
        // `array_agg` would make one array of several.
        let has_records = !matches!(given.as_slice(), [only] if self.element_of(*only).is_none());
        let fold =
            self.nested(|binder| binder.fold(aggregate, state, &given, callee.collation, has_records))?;
        Arc::make_mut(callee).fold = Some(fold);
        let values = std::mem::take(args);
        let collected = self.built_in("array_agg", if has_records { vec![row(values)] } else { values })?;
        args.push(self.aggregate_call(collected, clauses, location)?);
        Ok(call)
    }

    fn fold(
        &mut self,
        aggregate: &Aggregate,
        state: Oid,
        given: &[Oid],
        collation: Option<Collation>,
        has_records: bool,
    ) -> SqlResult<Fold> {
        let Aggregate {
            state_type: _,
            initial,
            transition,
            finish,
            finish_takes_arguments,
            combine: _,
        } = aggregate;
        let input = |position: usize, ty: Oid| {
            let value = Expr::column(position, ty);
            match collation.filter(|_| ty.is_collatable()) {
                Some(collation) => Expr::new(Kind::Collate(Box::new(value), collation), ty),
                None => value,
            }
        };
        let last = || input(0, state);
        let args = given.iter().zip(1..).map(|(ty, position)| input(position, *ty));
        let transition = self.support(transition, [last()].into_iter().chain(args).collect())?;
        let nulls = given
            .iter()
            .filter(|_| *finish_takes_arguments)
            .map(|ty| Expr::null(*ty));
        Ok(Fold {
            initial: initial
                .as_ref()
                .map_or(Ok(Datum::Null), |text| self.literal(text, state.into()))?,
            is_strict: match &transition.kind {
                Kind::Routine { callee, args: _ } => callee.routine.is_strict,
                kind => matches!(kind, Kind::Call { function, args: _ } if function.is_strict),
            },
            transition,
            finish: match finish {
                Some(finish) => self.support(finish, [last()].into_iter().chain(nulls).collect())?,
                None => last(),
            },
            has_records,
        })
    }

    pub(crate) fn support(&mut self, support: &Support, args: Vec<Expr>) -> SqlResult<Expr> {
        match support {
            Support::BuiltIn(name) => {
                let resolved = self.built_in(name, args)?;
                let function = resolved.function;
                let call = self.plain_call(resolved)?;
                self.permitted(function, call)
            }
            Support::Routine(oid) => {
                let routine = self.catalog.routine(*oid);
                let routine =
                    routine.ok_or_else(|| SqlError::internal("a function that an object uses is missing"))?;
                self.positional_call(routine, args)
            }
        }
    }

    /// The function that an aggregate names for these types, the type of its result, and whether
    /// it is strict.
    pub fn find_support(&mut self, name: &QualifiedName, types: &[Oid]) -> SqlResult<(Support, Oid, bool)> {
        let args = types
            .iter()
            .enumerate()
            .map(|(position, ty)| Expr::column(position, *ty));
        let args = Arguments::positional(args.collect());
        let call = self.with_table_row(
            None,
            Clause::Standalone("the definition of an aggregate"),
            |binder| binder.apply(name, args, Clauses::default(), name.location),
        )?;
        match &call.kind {
            Kind::Routine { callee, args: _ } => Ok((
                Support::Routine(callee.routine.oid),
                call.ty.oid,
                callee.routine.is_strict,
            )),
            Kind::Call { function, args: _ } => Ok((
                Support::BuiltIn(match function.is_operator {
                    true => name.name.clone(),
                    false => function.name.to_owned(),
                }),
                call.ty.oid,
                function.is_strict,
            )),
            _ => Err(SqlError::wrong_object(format!(
                "{} is not a plain function",
                name.dotted()
            ))),
        }
    }
}
