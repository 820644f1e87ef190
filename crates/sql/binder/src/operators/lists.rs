//! One operand compared with several values: BETWEEN, IN, ANY and ALL.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Operand;
use crate::collation::{element_keys, sort_key};
use crate::{BOOL, Binder};

impl Binder<'_> {
    /// Takes the value, the lower and the upper bound.
    pub(crate) fn between(
        &mut self,
        operands: [&ast::Expr; 3],
        negated: bool,
        symmetric: bool,
    ) -> SqlResult<Expr> {
        let [value, low, high] = operands;
        let (value, low, high) = (self.operand(value)?, self.operand(low)?, self.operand(high)?);
        let range = |binder: &mut Self, value: &Operand, low: &Operand, high: &Operand| {
            let (from, to) = if negated { ("<", ">") } else { (">=", "<=") };
            let tests = vec![
                binder.compare(from, binder.again(value), binder.again(low))?,
                binder.compare(to, binder.again(value), binder.again(high))?,
            ];
            Ok(if negated {
                Expr::or(tests)
            } else {
                Expr::and(tests)
            })
        };
        if !symmetric {
            return self.sharing_operands([value], &mut |binder, [value]| range(binder, value, &low, &high));
        }
        self.sharing_operands([value, low, high], &mut |binder, [value, low, high]| {
            let ranges = vec![range(binder, value, low, high)?, range(binder, value, high, low)?];
            Ok(if negated {
                Expr::and(ranges)
            } else {
                Expr::or(ranges)
            })
        })
    }

    pub(crate) fn in_list(
        &mut self,
        value: &ast::Expr,
        list: &[ast::Expr],
        negated: bool,
    ) -> SqlResult<Expr> {
        let symbol = if negated { "<>" } else { "=" };
        let value = self.operand(value)?;
        let mut items = list
            .iter()
            .map(|item| self.operand(item))
            .collect::<SqlResult<Vec<_>>>()?;
        // Several items get a common type, which tells literals their fields.
        if let Operand::Value(value) = &value
            && value.ty.oid.is_composite()
            && items.len() > 1
        {
            for item in &mut items {
                if let Operand::Value(literal) = item
                    && literal.ty.oid == Oid::UNKNOWN
                {
                    *literal = self.implicitly(literal.take(), value.ty.oid)?;
                }
            }
        }
        let mut array = match (&value, items.first()) {
            // Compared with a domain, a list of literals has its base type.
            (Operand::Value(value), Some(Operand::Value(first)))
                if (first.ty.oid != Oid::UNKNOWN || self.declared_type(value) == value.ty.oid)
                    && self.implied_operator(symbol, &[value, first])?.is_some() =>
            {
                None
            }
            (Operand::Value(value), _) => self.extract_array(value, &mut items)?,
            (Operand::Row(_), _) => None,
        };
        let uses = items.len() + usize::from(array.is_some());
        let mut body = |binder: &mut Self, [value]: &[Operand; 1]| {
            let mut tests = Vec::new();
            if let Some(array) = array.take() {
                let value = binder.single(binder.again(value))?;
                tests.push(binder.any(value, symbol, array, negated)?);
            }
            for item in items.drain(..) {
                tests.push(binder.compare(symbol, binder.again(value), item)?);
            }
            Ok(if negated {
                Expr::and(tests)
            } else {
                Expr::or(tests)
            })
        };
        match uses {
            1 => body(self, &[value]),
            _ => self.sharing_operands([value], &mut body),
        }
    }

    /// Moves the items that do not depend on the row into one array, which an index can use.
    fn extract_array(&mut self, value: &Expr, items: &mut Vec<Operand>) -> SqlResult<Option<Expr>> {
        let mut is_of_row = |node: &Expr| match node.kind {
            Kind::Var(id) => self.is_local(id),
            _ => matches!(node.kind, Kind::Column(_) | Kind::Subquery(_)),
        };
        let fixed = items.iter().map(|item| match item {
            Operand::Value(item) if !item.any(&mut is_of_row) => Some(item.ty),
            Operand::Value(_) | Operand::Row(_) => None,
        });
        let fixed: Vec<_> = fixed.collect();
        let types = || std::iter::once(value.ty).chain(fixed.iter().flatten().copied());
        let common = self
            .common_type(types(), "IN")
            .ok()
            .map(|ty| ty.oid)
            .filter(|common| {
                types().count() > 2 && !common.is_row() && types().all(|ty| self.is_implicit(ty.oid, *common))
            });
        let Some((common, array)) = common.and_then(|common| Some((common, self.array_of(common)?))) else {
            return Ok(None);
        };
        let mut elements = Vec::new();
        for (item, ty) in std::mem::take(items).into_iter().zip(fixed) {
            match item {
                Operand::Value(item) if ty.is_some() => elements.push(self.implicitly(item, common)?),
                item => items.push(item),
            }
        }
        Ok(Some(Expr::new(Kind::Array(elements), array)))
    }

    /// `left op ANY (array)`, or ALL.
    pub(crate) fn any(&mut self, left: Expr, symbol: &str, array: Expr, is_all: bool) -> SqlResult<Expr> {
        let requires = |what: &str| SqlError::wrong_object(format!("op ANY/ALL (array) requires {what}"));
        let element = match array.ty.oid {
            Oid::UNKNOWN => Oid::UNKNOWN,
            ty => self
                .element_of(ty)
                .ok_or_else(|| requires("array on right side"))?,
        };
        let mut operator = self.find_operator(symbol, &[left.ty.oid, element])?;
        if operator.result != Oid::BOOL {
            return Err(requires("operator to yield boolean"));
        }
        let array_type =
            if operator.right == element || element.is_composite() && operator.right == Oid::RECORD {
                array.ty.oid
            } else {
                self.array_type(operator.right)?
            };
        let mut operands = [
            self.operand_as(operator.function, left, operator.left)?,
            self.implicitly(array, array_type)?,
        ];
        self.guard_ctid(operator.function, &mut operands);
        self.adapt_search(operator.function, &mut operands)?;
        let collation = match operator.function.comparison.map(Comparison::is_ordering) {
            Some(true) => self.sort_collation(&operands)?,
            Some(false) => self.equality_collation(&operands)?,
            None => None,
        };
        if let Some(collation) = collation {
            let [left, array] = operands;
            operands = [sort_key(left, &collation), element_keys(array, &collation)];
            operator = self.find_operator(symbol, &[operands[0].ty.oid; 2])?;
        }
        let function = self.collated_variant(operator.function, &operands)?;
        let [left, array] = operands.map(Box::new);
        let quantified = Kind::Quantified {
            left,
            array,
            function,
            is_all,
        };
        self.permitted(operator.function, Expr::new(quantified, BOOL))
    }

    /// [`Self::sharing`] for operands, whose fields are shared one by one.
    fn sharing_operands<const N: usize>(
        &mut self,
        mut operands: [Operand; N],
        body: &mut Body<'_, Self, N>,
    ) -> SqlResult<Expr> {
        let values = operands.iter_mut().flat_map(fields_mut).map(Expr::take).collect();
        self.sharing(values, &mut |binder, values| {
            for (field, value) in operands.iter_mut().flat_map(fields_mut).zip(values) {
                field.clone_from(value);
            }
            body(binder, &operands)
        })
    }

    fn again(&self, operand: &Operand) -> Operand {
        match operand {
            Operand::Value(value) => Operand::Value(self.reuse(value)),
            Operand::Row(fields) => Operand::Row(fields.iter().map(|field| self.reuse(field)).collect()),
        }
    }
}

/// Builds an expression from shared operands.
type Body<'a, B, const N: usize> = dyn FnMut(&mut B, &[Operand; N]) -> SqlResult<Expr> + 'a;

fn fields_mut(operand: &mut Operand) -> &mut [Expr] {
    match operand {
        Operand::Value(value) => std::slice::from_mut(value),
        Operand::Row(fields) => fields,
    }
}
