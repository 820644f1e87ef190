//! Operators, IN, ANY and LIKE.

use sqlparser::ast::{self, BinaryOperator, UnaryOperator, Value};

use super::expr::{negate, not, row};
use super::registry::{self, NotChosen, REGISTRY, Signature};
use super::{BOOL, Binder, Clause, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{CallPointer, Expr, Kind};
use meridian_sql_functions::Operator;
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

impl Binder<'_> {
    pub(super) fn binary(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        if let BinaryOperator::And | BinaryOperator::Or = op {
            let is_and = *op == BinaryOperator::And;
            let name = if is_and { "AND" } else { "OR" };
            let mut parts = Vec::new();
            // Long chains are flat, so that they do not count as nested.
            let mut next = left;
            let mut rest = vec![right];
            while let ast::Expr::BinaryOp {
                left,
                op: inner,
                right,
            } = next
                && inner == op
            {
                rest.push(right);
                next = left;
            }
            rest.push(next);
            for part in rest.into_iter().rev() {
                parts.push(self.condition_of(part, scope, clause, name)?);
            }
            let kind = if is_and { Kind::And(parts) } else { Kind::Or(parts) };
            return Ok(Expr { kind, ty: BOOL });
        }
        if *op == BinaryOperator::Overlaps
            && let (ast::Expr::Tuple(first), ast::Expr::Tuple(second)) = (left, right)
        {
            let mut args = self.exprs(first, scope, clause)?;
            args.extend(self.exprs(second, scope, clause)?);
            return self.function("overlaps", args);
        }
        let symbol = symbol(op)?;
        let written = left;
        let left = self.expr(written, scope, clause)?;
        let right = match right {
            // A row beside a subquery is compared with its columns.
            ast::Expr::Subquery(query) if matches!(left.kind, Kind::Row(_)) => {
                row(self.row_subquery(query, scope, clause)?)
            }
            right => self.expr(right, scope, clause)?,
        };
        self.operator(&symbol, Some(left), right)
            .map_err(|error| error.at(self.after(written, &symbol)))
    }

    pub(super) fn unary(
        &mut self,
        op: &UnaryOperator,
        expr: &ast::Expr,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        // The smallest integers have no positive counterpart.
        if let (UnaryOperator::Minus, ast::Expr::Value(value)) = (op, expr)
            && let Value::Number(digits, long) = &value.value
        {
            return self.value(&Value::Number(format!("-{digits}"), *long));
        }
        // In PostgreSQL a sign binds more tightly than a power.
        if let (
            UnaryOperator::Minus | UnaryOperator::Plus,
            ast::Expr::BinaryOp {
                left,
                op: power,
                right,
            },
        ) = (op, expr)
            && *power == BinaryOperator::PGExp
        {
            let signed = ast::Expr::UnaryOp {
                op: *op,
                expr: left.clone(),
            };
            return self.binary(&signed, power, right, scope, clause);
        }
        if *op == UnaryOperator::Not {
            return Ok(not(self.condition_of(expr, scope, clause, "NOT")?));
        }
        let inner = self.expr(expr, scope, clause)?;
        match op {
            UnaryOperator::Plus => Ok(inner),
            UnaryOperator::Minus => self.operator("-", None, inner),
            UnaryOperator::BitwiseNot => self.operator("~", None, inner),
            UnaryOperator::PGAbs => self.function("abs", vec![inner]),
            UnaryOperator::PGSquareRoot => self.function("sqrt", vec![inner]),
            UnaryOperator::PGCubeRoot => self.function("cbrt", vec![inner]),
            other => Err(SqlError::unsupported(format!("the operator {other}"))),
        }
    }

    /// Applies an operator.
    pub(crate) fn operator(&mut self, symbol: &str, left: Option<Expr>, right: Expr) -> SqlResult<Expr> {
        let symbol = if symbol == "!=" { "<>" } else { symbol };
        if let (
            Some(Expr {
                kind: Kind::Row(a), ..
            }),
            Kind::Row(b),
        ) = (&left, &right.kind)
        {
            return self.compare_rows(symbol, a.clone(), b.clone());
        }
        if symbol == "||"
            && let Some(array) = &left
            && let Some(name) = self.concatenation(array.ty.oid, right.ty.oid)
        {
            let (array, given) = (array.clone(), [array.ty.oid, right.ty.oid]);
            return self
                .function(name, vec![array, right])
                .map_err(|error| match error.code {
                    state::UNDEFINED_FUNCTION => self.no_operator(symbol, &given, NotChosen::None),
                    _ => error,
                });
        }
        let given: Vec<Oid> = left.iter().chain([&right]).map(|side| side.ty.oid).collect();
        let operator = self.find_operator(symbol, &given)?;
        let wanted = [operator.left, Some(operator.right)];
        let wanted: Vec<Oid> = wanted.into_iter().flatten().collect();
        let resolved = registry::resolve(&wanted, &given, self).unwrap_or_else(|| wanted.clone());
        let mut args = Vec::new();
        for (side, ty) in left.into_iter().chain([right]).zip(&resolved) {
            args.push(self.coerce(side, (*ty).into(), CastContext::Implicit)?);
        }
        let result = registry::result_type(operator.result, &wanted, &resolved, self);
        Ok(Expr {
            kind: Kind::Call {
                name: operator.symbol,
                call: CallPointer(operator.call),
                is_strict: true,
                args,
            },
            ty: result.into(),
        })
    }

    /// The function that `||` means for an array and something else. Unlike operators, it takes
    /// NULLs.
    pub(super) fn concatenation(&self, left: Oid, right: Oid) -> Option<&'static str> {
        let is_array = |oid: Oid| self.element_of(oid).is_some();
        match (is_array(left), is_array(right)) {
            (true, true) => Some("array_cat"),
            // A literal beside an array is an array.
            (true, false) if right == Oid::UNKNOWN => Some("array_cat"),
            (false, true) if left == Oid::UNKNOWN => Some("array_cat"),
            (true, false) => Some("array_append"),
            (false, true) => Some("array_prepend"),
            (false, false) => None,
        }
    }

    /// The operator for arguments of these types.
    pub(crate) fn find_operator(&self, symbol: &str, given: &[Oid]) -> SqlResult<&'static Operator> {
        // Beside other numbers, real becomes double precision.
        let wide = [Oid::FLOAT8; 2];
        let given = match given {
            [a, b]
                if a != b
                    && [a, b].contains(&&Oid::FLOAT4)
                    && [a, b].iter().all(|oid| oid.category() == Category::Numeric) =>
            {
                &wide[..]
            }
            _ => given,
        };
        let all = REGISTRY
            .operators
            .get(symbol)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let signature = |(index, operator): (usize, &&'static Operator)| {
            let args: Vec<Oid> = operator.left.into_iter().chain([operator.right]).collect();
            (args.len() == given.len()).then_some(Signature { args, index })
        };
        // With one known side, the other one is assumed to have its type.
        if let [a, b] = given {
            let same = match (*a, *b) {
                (Oid::UNKNOWN, known) | (known, Oid::UNKNOWN) => Some(known),
                _ => None,
            };
            if let Some(same) = same.filter(|same| *same != Oid::UNKNOWN)
                && let Some(found) = all
                    .iter()
                    .find(|operator| operator.left == Some(same) && operator.right == same)
            {
                return Ok(found);
            }
        }
        let candidates = all.iter().enumerate().filter_map(signature).collect();
        match registry::choose(candidates, given, self) {
            Ok(chosen) => all
                .get(chosen.index)
                .copied()
                .ok_or_else(|| SqlError::internal("no operator")),
            Err(why) => Err(self.no_operator(symbol, given, why)),
        }
    }

    pub(super) fn no_operator(&self, symbol: &str, given: &[Oid], why: NotChosen) -> SqlError {
        let shown: Vec<String> = given.iter().map(|oid| self.type_name(*oid)).collect();
        let call = match shown.as_slice() {
            [left, right] => format!("{left} {symbol} {right}"),
            _ => format!("{symbol} {}", shown.join(" ")),
        };
        match why {
            NotChosen::None => SqlError::new(
                state::UNDEFINED_FUNCTION,
                format!("operator does not exist: {call}"),
            )
            .hint("No operator matches the given name and argument types. You might need to add explicit type casts."),
            NotChosen::Ambiguous => SqlError::new(
                state::AMBIGUOUS_FUNCTION,
                format!("operator is not unique: {call}"),
            )
            .hint("Could not choose a best candidate operator. You might need to add explicit type casts."),
        }
    }

    /// Compares rows field by field.
    pub(super) fn compare_rows(&mut self, symbol: &str, a: Vec<Expr>, b: Vec<Expr>) -> SqlResult<Expr> {
        if a.len() != b.len() {
            return Err(SqlError::new(
                state::SYNTAX_ERROR,
                "unequal number of entries in row expressions",
            ));
        }
        let pairs: Vec<(Expr, Expr)> = a.into_iter().zip(b).collect();
        match symbol {
            "=" | "<>" => {
                let equal = pairs.into_iter().map(|(a, b)| self.operator("=", Some(a), b));
                let equal = Expr::all(equal.collect::<SqlResult<_>>()?);
                let equal = equal.unwrap_or_else(|| Expr::constant(Datum::Bool(true), Oid::BOOL));
                Ok(negate(equal, symbol == "<>"))
            }
            "<" | "<=" | ">" | ">=" => {
                // a1 < b1 OR (a1 = b1 AND (a2 < b2 OR …))
                let strict = symbol.trim_end_matches('=');
                let mut result: Option<Expr> = None;
                for (a, b) in pairs.into_iter().rev() {
                    result = Some(match result {
                        None => self.operator(symbol, Some(a), b)?,
                        Some(rest) => {
                            let before = self.operator(strict, Some(a.clone()), b.clone())?;
                            let equal = self.operator("=", Some(a), b)?;
                            let both = Expr {
                                kind: Kind::And(vec![equal, rest]),
                                ty: BOOL,
                            };
                            Expr {
                                kind: Kind::Or(vec![before, both]),
                                ty: BOOL,
                            }
                        }
                    });
                }
                result.ok_or_else(|| SqlError::internal("a row without fields"))
            }
            other => Err(SqlError::unsupported(format!("the operator {other} for rows"))),
        }
    }

    pub(super) fn in_list(
        &mut self,
        value: &ast::Expr,
        list: &[ast::Expr],
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let value = self.expr(value, scope, clause)?;
        let list = self.exprs(list, scope, clause)?;
        let are_constant = list
            .iter()
            .all(|item| matches!(item.kind, Kind::Const(_) | Kind::Param(_)));
        if list.len() > 1 && are_constant && !matches!(value.kind, Kind::Row(_)) {
            // As one array, which an index can use.
            let types = std::iter::once(value.ty).chain(list.iter().map(|item| item.ty));
            if let Ok(ty) = self.common_type(types, "IN")
                && let Some(array) = self.array_of(ty.oid)
            {
                let items = list
                    .into_iter()
                    .map(|item| self.coerce(item, ty.oid.into(), CastContext::Implicit));
                let items = Expr {
                    kind: Kind::Array(items.collect::<SqlResult<_>>()?),
                    ty: array.into(),
                };
                let value = self.coerce(value, ty.oid.into(), CastContext::Implicit)?;
                return self.any(value, "=", items, false);
            }
        }
        let mut found = Vec::new();
        for item in list {
            found.push(self.operator("=", Some(value.clone()), item)?);
        }
        match found.len() {
            1 => found.pop().ok_or_else(|| SqlError::internal("an empty list")),
            _ => Ok(Expr {
                kind: Kind::Or(found),
                ty: BOOL,
            }),
        }
    }

    /// value op ANY (array), or ALL.
    pub(super) fn any(&mut self, left: Expr, symbol: &str, array: Expr, is_all: bool) -> SqlResult<Expr> {
        let array = if array.ty.oid == Oid::UNKNOWN {
            let ty = self
                .array_of(left.ty.oid)
                .unwrap_or(Oid::TEXT.array().unwrap_or(Oid::TEXT));
            self.coerce(array, ty.into(), CastContext::Implicit)?
        } else {
            array
        };
        let element = self.element_of(array.ty.oid).ok_or_else(|| {
            SqlError::new(
                state::WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires array on right side",
            )
        })?;
        let operator = self.find_operator(symbol, &[left.ty.oid, element])?;
        let wanted = [operator.left.unwrap_or(element), operator.right];
        let resolved = registry::resolve(&wanted, &[left.ty.oid, element], self).unwrap_or(wanted.to_vec());
        let [left_type, right_type] = resolved[..] else {
            return Err(SqlError::internal("an operator has two sides"));
        };
        let left = self.coerce(left, left_type.into(), CastContext::Implicit)?;
        let array = match self.array_of(right_type) {
            Some(ty) if right_type != element => self.coerce(array, ty.into(), CastContext::Implicit)?,
            _ => array,
        };
        Ok(Expr {
            kind: Kind::Quantified {
                left: Box::new(left),
                array: Box::new(array),
                symbol: operator.symbol,
                call: CallPointer(operator.call),
                is_all,
            },
            ty: BOOL,
        })
    }

    #[allow(clippy::too_many_arguments)] // the parts of LIKE
    pub(super) fn like(
        &mut self,
        symbol: &str,
        is_any: bool,
        expr: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let value = self.expr(expr, scope, clause)?;
        // The parser takes ALL for a function.
        if let ast::Expr::Function(function) = pattern
            && super::object_name(&function.name).1 == "all"
            && let ast::FunctionArguments::List(list) = &function.args
            && let [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(array))] = list.args.as_slice()
        {
            let array = self.expr(array, scope, clause)?;
            return self.any(value, symbol, array, true);
        }
        let mut pattern = self.expr(pattern, scope, clause)?;
        if let Some(escape) = escape {
            let escape = self.expr(escape, scope, clause)?;
            pattern = self.function("like_escape", vec![pattern, escape])?;
        }
        if is_any {
            return self.any(value, symbol, pattern, false);
        }
        let word = if symbol.ends_with('*') { "ILIKE" } else { "LIKE" };
        self.operator(symbol, Some(value), pattern).map_err(|error| {
            let place = self.after(expr, word);
            error.at(place.or_else(|| self.after(expr, &word.to_lowercase())))
        })
    }
}

/// The symbol of an operator.
pub(super) fn symbol(op: &BinaryOperator) -> SqlResult<String> {
    Ok(match op {
        BinaryOperator::PGExp => "^".to_owned(),
        BinaryOperator::PGBitwiseXor => "#".to_owned(),
        BinaryOperator::Custom(symbol) => symbol.clone(),
        // OPERATOR(pg_catalog.~)
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        other => other.to_string(),
    })
}
