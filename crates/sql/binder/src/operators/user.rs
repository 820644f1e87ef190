//! User-defined operators, which compete with the built-in ones.
//!
//! Stored definitions qualify them. Constructs such as IN have no place for that, so a definition
//! cannot use them there.

use std::sync::Arc;

use meridian_sql_functions::extensions;
use meridian_sql_ir::catalog::{FIRST_OID, PG_CATALOG, Routine};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_parser::ast::{self, QualifiedName};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::expr::{each, is_null, not};
use crate::overloads::Candidate;
use crate::{BOOL, Binder, is_polymorphic};

impl Binder<'_> {
    fn operator_schemas(&self, operator: &ast::Operator) -> SqlResult<Vec<Oid>> {
        self.routine_schemas(&QualifiedName::new(operator.schema.as_deref(), &operator.name))
    }

    /// The user-defined operator with exactly these types of operands.
    pub fn exact_operator(&self, operator: &ast::Operator, types: &[Oid]) -> SqlResult<Option<Arc<Routine>>> {
        let mut schemas = self.operator_schemas(operator)?.into_iter();
        let found = schemas.find_map(|schema| self.catalog.operator_in(schema, &operator.name, types));
        Ok(found.cloned())
    }

    /// The best operator for these operands, if that is user-defined.
    fn user_operator(&self, operator: &ast::Operator, operands: &[&Expr]) -> SqlResult<Option<Arc<Routine>>> {
        let symbol = operator.name.as_str();
        if self.is_stored() && operator.schema.is_none()
            || self.catalog.operators_named(symbol).next().is_none()
        {
            return Ok(None);
        }
        let given: Vec<Oid> = operands.iter().map(|operand| operand.ty.oid).collect();
        let mut candidates: Vec<Candidate<Option<Arc<Routine>>>> = Vec::new();
        let mut add = |function: Option<Arc<Routine>>, args: Vec<Oid>| {
            // A user may have defined an operator of an extension before that was built in.
            if function.is_some() && extensions::required_for(symbol, &args).is_some() {
                candidates.retain(|known| known.function.is_some() || *known.args != *args);
            }
            if args.len() == given.len() && candidates.iter().all(|known| *known.args != *args) {
                let args = args.into();
                candidates.push(Candidate { function, args });
            }
        };
        for schema in self.operator_schemas(operator)? {
            if schema == PG_CATALOG {
                let built_in = self.built_in_operators(symbol);
                built_in.for_each(|found| add(None, found.args.to_vec()));
            }
            for found in self
                .catalog
                .operators_named(symbol)
                .filter(|found| found.schema == schema)
            {
                add(Some(found.clone()), found.input_types());
            }
        }
        let mut of_users = candidates.iter().filter(|found| found.function.is_some());
        if !of_users.any(|found| self.instance(&found.args, &given).is_some()) {
            return Ok(None);
        }
        let declared: Vec<Oid> = operands
            .iter()
            .map(|operand| self.declared_type(operand))
            .collect();
        for types in [&declared, &given] {
            let assumed = match types[..] {
                [Oid::UNKNOWN, known] | [known, Oid::UNKNOWN] => vec![known; 2],
                _ => types.clone(),
            };
            if let Some(exact) = candidates.iter().find(|found| *found.args == *assumed) {
                return Ok(exact.function.clone());
            }
        }
        let chosen = self.choose(candidates, &given);
        Ok(chosen
            .map_err(|why| self.no_operator(symbol, &given, why))?
            .function)
    }

    /// The same where the operator is written out at `location`.
    pub(crate) fn written_operator(
        &self,
        operator: &ast::Operator,
        location: ast::Location,
        operands: &[&Expr],
    ) -> SqlResult<Option<Arc<Routine>>> {
        let found = self.user_operator(operator, operands)?;
        found
            .iter()
            .for_each(|found| self.mention_operator(location, found));
        Ok(found)
    }

    /// The same where a construct implies it. It may have been qualified with `pg_catalog`, so an
    /// operator for built-in types never takes the place of one that fits.
    pub(super) fn implied_operator(
        &self,
        symbol: &str,
        operands: &[&Expr],
    ) -> SqlResult<Option<Arc<Routine>>> {
        let (schema, name) = match symbol.rsplit_once('.') {
            Some((schema, name)) => (Some(schema), name),
            None => (None, symbol),
        };
        if self.catalog.operators_named(name).next().is_none() {
            return Ok(None);
        }
        let operator = ast::Operator {
            schema: schema.map(str::to_owned),
            name: name.to_owned(),
        };
        let given: Vec<Oid> = operands.iter().map(|operand| operand.ty.oid).collect();
        let found = self.user_operator(&operator, operands)?.filter(|found| {
            let has_own_type = |operand: &&Expr| {
                let ty = self.declared_type(operand);
                ty.0 >= FIRST_OID && found.inputs().any(|input| input.ty == ty)
            };
            operands.iter().any(has_own_type) || self.find_operator(symbol, &given).is_err()
        });
        match found.is_some() && self.definitions.mentions.is_some() {
            true => Err(
                SqlError::unsupported(format!("implying a user's operator {name} in a definition"))
                    .hint("Write the operator between two values."),
            ),
            false => Ok(found),
        }
    }

    /// The call of the function of an operator.
    pub(super) fn apply_operator(&mut self, operator: &Routine, operands: Vec<Expr>) -> SqlResult<Expr> {
        let found = operator.as_operator();
        let function = &found
            .ok_or_else(|| SqlError::internal("a routine is no operator"))?
            .function;
        let mut args = Vec::new();
        for (operand, input) in operands.into_iter().zip(operator.inputs()) {
            // The call itself checks a domain.
            args.push(match is_polymorphic(input.ty) {
                true => operand,
                false => self.implicitly(operand, self.base_of(input.ty))?,
            });
        }
        self.support(function, args)
    }

    /// `left IS DISTINCT FROM right`
    pub(super) fn distinct_by(&mut self, equality: &Routine, left: Expr, right: Expr) -> SqlResult<Expr> {
        self.sharing(vec![left, right], &mut |binder, both| {
            let nulls = || both.iter().cloned().map(is_null).collect::<Vec<_>>();
            let is_equal = binder.apply_operator(equality, both.to_vec())?;
            let differs = not(binder.condition(is_equal, "IS DISTINCT FROM")?);
            let with_null = (Expr::or(nulls()), not(Expr::and(nulls())));
            Ok(Expr::new(Kind::Case(vec![with_null], Box::new(differs)), BOOL))
        })
    }

    /// `left op ANY (array)`, or ALL.
    pub(crate) fn quantified(
        &mut self,
        left: &ast::Expr,
        operator: &ast::Operator,
        written: &ast::Expr,
        is_all: bool,
        location: ast::Location,
    ) -> SqlResult<Expr> {
        let (left, array) = (self.expr(left)?, self.expr(written)?);
        let element = Expr::new(
            Kind::Operand,
            self.element_of(array.ty.oid).unwrap_or(array.ty.oid),
        );
        let is_array = array.ty.oid == Oid::UNKNOWN || element.ty.oid != array.ty.oid;
        let found = match is_array {
            true => self.written_operator(operator, location, &[&left, &element])?,
            false => None,
        };
        let Some(found) = found else {
            return self.any(left, &self.symbol(operator)?, array, is_all);
        };
        // The left operand is evaluated for each element, within the reach of that.
        if left.any(&mut |node| match &node.kind {
            Kind::Call { function, args: _ } => function.volatility == Volatility::Volatile,
            Kind::Routine { callee, args: _ } => callee.routine.volatility == Volatility::Volatile,
            kind => matches!(kind, Kind::Operand | Kind::Subquery(_)),
        }) {
            return Err(
                SqlError::unsupported("this left operand of a user's operator with ANY or ALL")
                    .hint("Compute it in a subquery in FROM."),
            );
        }
        let right = found.inputs().last().map(|input| self.base_of(input.ty));
        let right = right.filter(|ty| !is_polymorphic(*ty)).unwrap_or(element.ty.oid);
        let array = self.implicitly(array, self.array_type(right)?)?;
        let (properties, element) = (self.properties(&array), Expr::new(Kind::Operand, right));
        let test = self.with_operand(properties, |binder| {
            binder.apply_operator(&found, vec![left, element])
        })?;
        if test.ty.oid != Oid::BOOL {
            let what = "op ANY/ALL (array) requires operator to yield boolean";
            return Err(SqlError::wrong_object(what));
        }
        let results = each(array, test, self.array_type(Oid::BOOL)?.into());
        self.any(Expr::boolean(true), "=", results, is_all)
    }
}
