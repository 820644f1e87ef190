//! CREATE AGGREGATE.

use meridian_sql_binder::is_polymorphic;
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::{Aggregate, Language};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::Volatility;
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::invalid;
use crate::Ddl;

/// Stands for the polymorphic types while the functions of an aggregate are looked up.
const SAMPLE: Oid = Oid::MACADDR;

fn sample(ty: Oid) -> Oid {
    match ty {
        Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY => SAMPLE.array().unwrap_or(ty),
        _ if is_polymorphic(ty) => SAMPLE,
        _ => ty,
    }
}

/// The reverse of [`sample`], in the family of a polymorphic input.
fn declared(ty: Oid, routine: &Routine) -> Oid {
    let (element, array) = match routine
        .inputs()
        .map(|input| input.ty)
        .find(|ty| is_polymorphic(*ty))
    {
        None => return ty,
        Some(Oid::ANYCOMPATIBLE | Oid::ANYCOMPATIBLEARRAY) => (Oid::ANYCOMPATIBLE, Oid::ANYCOMPATIBLEARRAY),
        Some(_) => (Oid::ANYELEMENT, Oid::ANYARRAY),
    };
    match ty {
        SAMPLE => element,
        _ if ty.element() == Some(SAMPLE) => array,
        _ => ty,
    }
}

impl Ddl<'_> {
    pub(super) async fn create_aggregate(&mut self, create: &ast::CreateAggregate) -> SqlResult<()> {
        let ast::CreateAggregate {
            name,
            or_replace,
            parameters,
            state_type,
            transition,
            finish,
            combine,
            initial,
            finish_takes_arguments,
            options,
        } = create;
        self.run.require_feature(Feature::Routines, "CREATE AGGREGATE")?;
        let state_type = state_type
            .as_ref()
            .ok_or_else(|| invalid("aggregate stype must be specified"))?;
        let transition = transition
            .as_ref()
            .ok_or_else(|| invalid("aggregate sfunc must be specified"))?;
        let mut routine = Routine {
            schema: self.schema_of_new(name, false).await?,
            name: name.name.clone(),
            is_procedure: false,
            volatility: Volatility::Immutable,
            cost: 1.0,
            ..Routine::new(Language::Sql, String::new(), self.context.user.clone())
        };
        if parameters
            .iter()
            .any(|found| found.mode.is_some_and(|mode| mode != ast::ParameterMode::In))
        {
            return Err(SqlError::unsupported(
                "an aggregate with OUT or VARIADIC parameters",
            ));
        }
        self.set_signature(&mut routine, parameters, Some(state_type))?;
        self.apply_options(&mut routine, options)?;
        let mut binder = self.binder();
        binder.text = "";
        let value_type = |ty: Oid| self.catalog.base_type(sample(ty).into()).oid;
        let (state_type, state) = (routine.result, value_type(routine.result));
        let types: Vec<Oid> = [state]
            .into_iter()
            .chain(routine.inputs().map(|input| value_type(input.ty)))
            .collect();
        let (step, next, is_strict) = binder.find_support(transition, &types)?;
        if next != state {
            let what = format!(
                "return type of transition function {} is not {}",
                transition.dotted(),
                binder.type_name(state_type)
            );
            return Err(SqlError::type_mismatch(what));
        }
        match initial {
            Some(text) if !is_polymorphic(state_type) => drop(binder.literal(text, state.into())?),
            None if is_strict && types.get(1) != Some(&state) => {
                return Err(invalid(
                    "must not omit initial value when transition function is strict and transition type is not compatible with input type",
                ));
            }
            _ => {}
        }
        let finish_types = if *finish_takes_arguments {
            types
        } else {
            vec![state]
        };
        let finish = finish
            .as_ref()
            .map(|name| binder.find_support(name, &finish_types))
            .transpose()?;
        let combine = combine
            .as_ref()
            .map(|name| binder.find_support(name, &[state, state]))
            .transpose()?;
        if let Some((_, result, _)) = &finish {
            routine.result = declared(*result, &routine);
        }
        routine.aggregate = Some(Aggregate {
            state_type,
            initial: initial.clone(),
            transition: step,
            finish: finish.map(|(support, ..)| support),
            finish_takes_arguments: *finish_takes_arguments,
            combine: combine.map(|(support, ..)| support),
        });
        drop(binder);
        self.put_routine(routine, *or_replace).await.map(drop)
    }
}
