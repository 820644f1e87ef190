//! Operators on single values.

mod datetimes;
mod lists;
mod records;
mod rows;
mod user;

use std::borrow::Cow;

use meridian_sql_functions::extensions;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor};
use meridian_sql_parser::ast::{self, ExprKind, Literal};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult};
pub(crate) use rows::Operand;

use crate::collation::{sort_key, unpadded};
use crate::deparse::have_common_operators;
use crate::expr::{is_null, not};
use crate::overloads::{Candidate, NoMatch};
use crate::{BOOL, Binder};

/// An operator, with the actual types of its operands and of its result.
pub(crate) struct Resolved {
    pub(crate) function: &'static Descriptor,
    /// Of a prefix operator, the same as `right`.
    left: Oid,
    right: Oid,
    result: Oid,
}

impl Binder<'_> {
    /// The name under which an operator is looked up. Only `pg_catalog` and the schemas of
    /// extensions have built-in operators.
    pub(crate) fn symbol<'o>(&self, operator: &'o ast::Operator) -> SqlResult<Cow<'o, str>> {
        let ast::Operator { schema, name } = operator;
        match schema {
            Some(schema) if schema != "pg_catalog" && !self.is_lenient() => {
                let oid = self.catalog.schema_for(schema, self.context)?;
                let mut overloads = self.builtins.functions.named(name).iter();
                Ok(
                    match overloads.any(|operator| self.extension_schema(operator) == Some(oid))
                        || name == "#=" && self.catalog.extension_schema("hstore") == Some(oid)
                    {
                        true => name.into(),
                        false => format!("{schema}.{name}").into(),
                    },
                )
            }
            _ => Ok(name.into()),
        }
    }

    /// The schema of the created extension that has an operator or the type of an argument.
    pub(crate) fn extension_schema(&self, function: &Descriptor) -> Option<Oid> {
        let name = extensions::of_signature(function.name, function.args)?;
        self.catalog.extension_schema(name)
    }

    pub(crate) fn unary(
        &mut self,
        operator: &ast::Operator,
        written: &ast::Expr,
        location: ast::Location,
    ) -> SqlResult<Expr> {
        let operand = self.expr(written)?;
        if let Some(found) = self.written_operator(operator, location, &[&operand])? {
            return self.apply_operator(&found, vec![operand]);
        }
        match &*self.symbol(operator)? {
            "+" if self.is_lenient() => Ok(operand),
            symbol => self.operator(symbol, None, operand),
        }
    }

    pub(crate) fn binary(
        &mut self,
        left: &ast::Expr,
        operator: &ast::Operator,
        right: &ast::Expr,
        location: ast::Location,
    ) -> SqlResult<Expr> {
        let symbol = self.symbol(operator)?;
        if let Some(other) = other_than_null(left, right)
            && *operator == ast::Operator::new("=")
            && !self.is_stored()
            && self.context.settings.is_on("transform_null_equals")
        {
            return self.expr(other).map(is_null);
        }
        if let ExprKind::Subquery(query) = &right.kind
            && matches!(left.kind, ExprKind::Row { .. })
        {
            return self.compare_subquery(left, &symbol, None, query);
        }
        let (mut left, mut right) = (self.operand(left)?, self.operand(right)?);
        if let (Operand::Value(left), Operand::Value(right)) = (&mut left, &mut right)
            && let Some(found) = self.written_operator(operator, location, &[&*left, &*right])?
        {
            self.check_user_operator_depth()?;
            return self.apply_operator(&found, vec![left.take(), right.take()]);
        }
        if let ("#=", Operand::Value(base), Operand::Value(fields)) = (&*symbol, &mut left, &mut right)
            && let Some(value) = self.with_hstore(base, fields)?
        {
            return Ok(value);
        }
        match (left, right) {
            (Operand::Value(left), Operand::Value(right)) => self.built_in_operator(&symbol, left, right),
            (left, right) => self.compare(&symbol, left, right),
        }
    }

    /// Applies a built-in operator, whatever users have defined: constraints and keys rely on it. A
    /// prefix operator has no left operand.
    pub fn operator(&mut self, symbol: &str, left: Option<Expr>, right: Expr) -> SqlResult<Expr> {
        let Some(left) = left else {
            let operator = self.find_operator(symbol, &[right.ty.oid])?;
            let operand = self.implicitly(right, operator.right)?;
            return self.permitted(
                operator.function,
                Expr::call(operator.function, vec![operand], operator.result),
            );
        };
        self.built_in_operator(symbol, left, right)
    }

    /// Applies the operator that a construct such as CASE implies, which may be user-defined.
    pub(crate) fn implied(&mut self, symbol: &str, left: Expr, right: Expr) -> SqlResult<Expr> {
        match self.implied_operator(symbol, &[&left, &right])? {
            Some(found) => self.apply_operator(&found, vec![left, right]),
            None => self.built_in_operator(symbol, left, right),
        }
    }

    fn built_in_operator(&mut self, symbol: &str, left: Expr, right: Expr) -> SqlResult<Expr> {
        let (operator, operands) = self.binary_operands(symbol, left, right)?;
        let call = |operands| Expr::call(operator.function, operands, operator.result);
        match self.dissimilarity(&operands) {
            None => self.permitted(operator.function, call(operands.into())),
            Some(found) => self.sharing(operands.into(), &mut |_, records| {
                Ok(Expr::and(vec![found.guard(records), call(records.to_vec())]))
            }),
        }
    }

    /// Resolves an operator, and converts its operands with regard to their types and collations.
    fn binary_operands(&mut self, symbol: &str, left: Expr, right: Expr) -> SqlResult<(Resolved, [Expr; 2])> {
        let mut operator = self.find_operator(symbol, &[left.ty.oid, right.ty.oid])?;
        let mut operands = [
            self.operand_as(operator.function, left, operator.left)?,
            self.operand_as(operator.function, right, operator.right)?,
        ];
        // The operators of arrays do not know the type of the elements that they compare.
        if operator.function.args == [Oid::ANYARRAY; 2] && !self.is_lenient() {
            self.refuse_shapes(operator.left)?;
            operands = operands.map(unpadded);
        }
        self.guard_ctid(operator.function, &mut operands);
        if let Some(comparison) = operator.function.comparison {
            for operand in operands.iter().filter(|operand| operand.ty.oid.is_composite()) {
                self.require_equality(operand.ty)?;
            }
            for record in operands.iter().filter(|operand| operand.ty.oid == Oid::RECORD) {
                let fields = self.fields_of(record).unwrap_or_default();
                for field in fields.iter().filter(|field| field.ty.oid.is_geometric()) {
                    self.require_equality(field.ty)?;
                }
            }
            if operator.function.args.contains(&Oid::ANYARRAY) {
                self.require_element_operator(operator.left, comparison)?;
            }
            // Strings need a determinate collation even for equality.
            let order = match comparison.is_ordering() || operator.left.is_collatable() {
                true => self.sort_collation(&operands)?,
                false => None,
            };
            let collation = match comparison.is_ordering() {
                true => order,
                false if order.is_none() && operator.left.is_collatable() => None,
                false => self.equality_collation(&operands)?,
            };
            if let Some(collation) = collation {
                let keys = operands.map(|operand| sort_key(operand, &collation));
                return Ok((self.find_operator(symbol, &[keys[0].ty.oid; 2])?, keys));
            }
        } else if operator.function.args.contains(&Oid::ANYNONARRAY) {
            // `||` with something that is no string is as volatile as the cast to text.
            let [left, right] =
                operands.map(|operand| self.coerce(operand, Oid::TEXT.into(), CastContext::Explicit));
            return Ok((self.find_operator(symbol, &[Oid::TEXT; 2])?, [left?, right?]));
        } else {
            self.adapt_search(operator.function, &mut operands)?;
            operator.function = self.collated_variant(operator.function, &operands)?;
        }
        Ok((operator, operands))
    }

    /// Converts a value as PostgreSQL does for the left side of a comparison. Within a family of
    /// types it has operators for each pair, where Meridian widens an operand.
    pub(crate) fn left_operand(&mut self, symbol: &str, left: Expr, right: Oid) -> SqlResult<Expr> {
        if self
            .implied_operator(symbol, &[&left, &Expr::null(right)])?
            .is_some()
        {
            return Ok(left);
        }
        let ty = self.find_operator(symbol, &[left.ty.oid, right])?.left;
        match have_common_operators(left.ty.oid, ty) {
            true => Ok(left),
            false => self.implicitly(left, ty),
        }
    }

    /// The overloads of a symbol that exist in this database. Stored definitions keep theirs.
    fn built_in_operators(&self, symbol: &str) -> impl Iterator<Item = &'static Descriptor> {
        self.builtins.functions.named(symbol).iter().filter(|operator| {
            if self.exprs.is_in_old_index && operator.args == [Oid::CITEXT; 2] {
                return !matches!(operator.name, "~<~" | "~<=~" | "~>~" | "~>=~");
            }
            extensions::required_for(operator.name, operator.args)
                .is_none_or(|name| self.is_stored() || self.catalog.extension_schema(name).is_some())
        })
    }

    /// The operator for one operand or two of these types.
    pub(crate) fn find_operator(&self, symbol: &str, given: &[Oid]) -> SqlResult<Resolved> {
        let assumed = match *given {
            [Oid::UNKNOWN, known] | [known, Oid::UNKNOWN] => &[known; 2],
            // These stand in for PostgreSQL's operators between different types.
            [Oid::FLOAT4, other] | [other, Oid::FLOAT4]
                if other != Oid::FLOAT4 && self.is_implicit(other, Oid::FLOAT8) =>
            {
                &[Oid::FLOAT8; 2]
            }
            [Oid::NAME, Oid::VARCHAR] | [Oid::VARCHAR, Oid::NAME] => &[Oid::TEXT; 2],
            _ => given,
        };
        let function = match self
            .built_in_operators(symbol)
            .find(|function| function.args == assumed)
        {
            Some(exact) => exact,
            None => {
                let fitting = self
                    .built_in_operators(symbol)
                    .filter(|function| function.args.len() == given.len());
                let candidates = fitting.map(|function| Candidate {
                    function,
                    args: function.args.into(),
                });
                self.choose(candidates.collect(), given)
                    .map_err(|why| self.no_operator(symbol, given, why))?
                    .function
            }
        };
        let instance = self.instance(function.args, given).unwrap_or_default();
        let actual =
            |declared: Option<&Oid>| self.instantiate(declared.copied().unwrap_or_default(), instance);
        Ok(Resolved {
            function,
            left: actual(function.args.first())?,
            right: actual(function.args.last())?,
            result: actual(Some(&function.result))?,
        })
    }

    fn no_operator(&self, symbol: &str, given: &[Oid], why: NoMatch) -> SqlError {
        let types: Vec<String> = given.iter().map(|ty| self.type_name(*ty)).collect();
        let (call, hint) = match types.as_slice() {
            [left, right] => (
                format!("{left} {symbol} {right}"),
                "types. You might need to add explicit type casts.",
            ),
            _ => (
                format!("{symbol} {}", types.concat()),
                "type. You might need to add an explicit type cast.",
            ),
        };
        match why {
            NoMatch::Undefined => SqlError::new(
                state::UNDEFINED_FUNCTION,
                format!("operator does not exist: {call}"),
            )
            .hint(format!("No operator matches the given name and argument {hint}")),
            NoMatch::Ambiguous => SqlError::new(
                state::AMBIGUOUS_FUNCTION,
                format!("operator is not unique: {call}"),
            )
            .hint("Could not choose a best candidate operator. You might need to add explicit type casts."),
        }
    }

    /// Refuses to search an array of geometric values, whose `=` is no equality.
    pub(crate) fn refuse_shapes(&self, array: Oid) -> SqlResult<()> {
        match array.element().filter(|element| element.is_geometric()) {
            Some(element) => self.require_equality(element.into()),
            None => Ok(()),
        }
    }

    /// Refuses a type without an order.
    pub(crate) fn require_comparison(&self, ty: Oid) -> SqlResult<()> {
        self.require_element_operator(ty, Comparison::Less)
    }

    fn require_element_operator(&self, ty: Oid, comparison: Comparison) -> SqlResult<()> {
        let (symbol, needed) = match comparison.is_ordering() {
            true => ("<", "a comparison function"),
            false => ("=", "an equality operator"),
        };
        let ty = self.element_of(ty).unwrap_or(ty);
        // The catalog compares access control lists, whose items have no order.
        let has_operator = || !ty.is_geometric() && self.find_operator(symbol, &[ty; 2]).is_ok();
        if self.is_lenient() || ty == Oid::ACLITEM || has_operator() {
            return Ok(());
        }
        let message = format!("could not identify {needed} for type {}", self.type_name(ty));
        Err(SqlError::new(state::UNDEFINED_FUNCTION, message))
    }

    pub(crate) fn is_distinct(&mut self, left: &ast::Expr, right: &ast::Expr) -> SqlResult<Expr> {
        let distinct = |a, b| Expr::new(Kind::IsDistinct(Box::new(a), Box::new(b)), BOOL);
        // This works for types without equality, too.
        if let Some(other) = other_than_null(left, right) {
            let value = self.expr(other)?;
            let null = Expr::null(value.ty);
            return Ok(distinct(value, null));
        }
        let pairs = match (self.operand(left)?, self.operand(right)?) {
            (Operand::Row(left), Operand::Row(right)) => rows::pairs(left, right)?,
            (left, right) => vec![(self.single(left)?, self.single(right)?)],
        };
        let tests = pairs.into_iter().map(|(left, right)| {
            if self.is_lenient() && left.ty.oid == right.ty.oid {
                return Ok(distinct(left, right));
            }
            if let Some(equality) = self.implied_operator("=", &[&left, &right])? {
                return self.distinct_by(&equality, left, right);
            }
            let (equal, [left, right]) = self.binary_operands("=", left, right)?;
            if equal.left.is_geometric() {
                return self.sharing(vec![left, right], &mut |binder, shapes| {
                    let is_equal = Expr::call(equal.function, shapes.to_vec(), BOOL);
                    let is_equal = binder.permitted(equal.function, is_equal)?;
                    let are_null = Expr::and(shapes.iter().cloned().map(is_null).collect());
                    Ok(not(Expr::new(Kind::Coalesce(vec![is_equal, are_null]), BOOL)))
                });
            }
            self.permitted(equal.function, distinct(unpadded(left), unpadded(right)))
        });
        tests.collect::<SqlResult<_>>().map(Expr::or)
    }
}

/// If one operand is the literal NULL, the other one.
fn other_than_null<'e>(left: &'e ast::Expr, right: &'e ast::Expr) -> Option<&'e ast::Expr> {
    match (&left.kind, &right.kind) {
        (_, ExprKind::Literal(Literal::Null)) => Some(left),
        (ExprKind::Literal(Literal::Null), _) => Some(right),
        _ => None,
    }
}
