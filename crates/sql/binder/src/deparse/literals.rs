//! Literals and casts.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_parser::ast::{self, ExprKind, Literal};
use meridian_sql_types::{Datum, Oid, Type};

use super::precedence::{Class, Fragment};
use super::{Deparser, list, when};
use crate::definitions::styles::has_style;
use crate::mentions::outline;

/// Finding implicit casts takes quadratic time, so those of longer lists are not shown.
pub(super) const MAX_OPERANDS: usize = 300;

impl Deparser<'_> {
    /// The type of a node before implicit casts; for a string, the one that it was read as.
    pub(super) fn type_of(&self, expr: &ast::Expr) -> Option<Type> {
        let typed = self
            .mentions
            .literal(expr)
            .filter(|_| matches!(expr.kind, ExprKind::Literal(Literal::String(_))));
        typed.or_else(|| self.mentions.bound(expr)).map(|bound| bound.ty)
    }

    /// A literal. `ty`: the type to show it with, if not its own.
    pub(super) fn literal(&mut self, expr: &ast::Expr, literal: &Literal, ty: Option<Type>) -> Fragment {
        let ty = ty.or_else(|| self.type_of(expr)).unwrap_or(Oid::UNKNOWN.into());
        let shown = if self.is_stored() { Oid::UNKNOWN.into() } else { ty };
        let number = match literal {
            Literal::Null => return self.names.constant(None, shown),
            Literal::String(written) => {
                let text = self.string_value(expr, written);
                // Nodes of earlier releases find the sequence of a default by this cast.
                return self
                    .names
                    .constant(Some(&text), if ty.oid == Oid::REGCLASS { ty } else { shown });
            }
            Literal::Boolean(value) => return Fragment::new(value.to_string(), Class::Constant),
            Literal::BitString(bits) => {
                if let Some(text) = self.shown_value(expr, ty.oid) {
                    return self.names.constant(Some(&text), ty);
                }
                let (base, digits) = bits.split_at_checked(1).unwrap_or_default();
                return Fragment::new(format!("{base}{}", self.names.string(digits)), Class::Constant);
            }
            Literal::Integer(value) => value.to_string(),
            Literal::Numeric(digits) => digits.clone(),
        };
        match self.shown_value(expr, ty.oid) {
            Some(text) => self.names.constant(Some(&text), ty),
            None if number.starts_with('-') => Fragment::new(format!("({number})"), Class::Constant),
            None => Fragment::new(number, Class::Constant),
        }
    }

    /// The text of the value of a literal. The stored form has it as it was written instead.
    fn shown_value(&self, expr: &ast::Expr, ty: Oid) -> Option<String> {
        let bound = self.mentions.bound(expr).filter(|_| !self.is_stored())?;
        self.names.value_text(bound.as_constant()?, ty)
    }

    /// The text of a string literal in the form that every session reads alike.
    fn string_value(&mut self, expr: &ast::Expr, written: &str) -> String {
        let Some(typed) = self.mentions.literal(expr) else {
            return written.to_owned();
        };
        let oid = typed.ty.oid;
        self.depend_on_type(oid);
        let Some(value) = typed.as_constant() else {
            return written.to_owned();
        };
        let reshaped = self.reshaped_value(value, oid);
        let value = reshaped.as_ref().unwrap_or(value);
        let element = oid.element().unwrap_or(oid);
        self.depend_on_value(value, element);
        let is_rewritten = match has_style(oid) {
            // Version 1 reads them again in every statement, and may say 'now'.
            true if self.is_legacy => !self.is_stored() && written.contains(|c: char| c.is_ascii_digit()),
            true => true,
            false => {
                oid == Oid::UNKNOWN
                    || !self.is_stored()
                    || matches!(
                        value,
                        Datum::Array(_) | Datum::Enum(_) | Datum::Oid(_) | Datum::Record(_) | Datum::Range(_)
                    )
            }
        };
        let text = is_rewritten.then(|| self.names.value_text(value, oid)).flatten();
        text.unwrap_or_else(|| written.to_owned())
    }

    /// A string literal that names objects or labels of an enum, with their present names.
    pub(super) fn naming_literal(&mut self, literal: &Expr) -> Option<String> {
        let (value, oid) = (literal.as_constant()?, literal.ty.oid);
        let element = match value {
            Datum::Array(array) => array.element,
            _ => oid,
        };
        if !self.names.catalog.holds_names(oid) && self.names.catalog.enum_type(element).is_none() {
            return None;
        }
        self.depend_on_type(oid);
        self.depend_on_value(value, element);
        let reshaped = self.reshaped_value(value, oid);
        let text = self.names.value_text(reshaped.as_ref().unwrap_or(value), oid)?;
        Some(self.names.string(&text))
    }

    fn depend_on_value(&mut self, value: &Datum, ty: Oid) {
        match (value, ty) {
            (Datum::Array(array), _) => array
                .values
                .iter()
                .for_each(|value| self.depend_on_value(value, ty)),
            (Datum::Oid(oid), Oid::REGTYPE) => self.depend_on_type(*oid),
            (Datum::Oid(_), Oid::OID | Oid::REGROLE | Oid::REGCONFIG | Oid::REGDICTIONARY) => {}
            (Datum::Oid(oid), ty) if ty.is_oid() => self.depend_on(*oid, 0),
            _ => {}
        }
    }

    fn depend_on_type(&mut self, oid: Oid) {
        if let Some(holder) = self.names.catalog.type_holder(oid) {
            self.depend_on(holder, 0);
        }
    }

    /// The name after COLLATE.
    pub(super) fn collation(&mut self, written: &ast::QualifiedName) -> String {
        let named = self.mentions.objects.get(&written.location.0);
        let Some(found) = named.and_then(|oid| self.names.catalog.user_collation(*oid)) else {
            return self.quoted(&written.name);
        };
        self.depend_on(found.oid, 0);
        self.names.collation(found.rules)
    }

    /// Records a dependency, unless the object is built in.
    pub(super) fn depend_on(&mut self, oid: Oid, column: u32) {
        if oid.0 >= meridian_sql_ir::catalog::FIRST_OID {
            self.dependencies.insert((oid, column));
        }
    }

    pub(super) fn type_name(&mut self, written: &ast::TypeName) -> String {
        let Some(ty) = self.mentions.data_type(&written.name) else {
            return self.unresolved_type(written);
        };
        self.depend_on_type(ty.oid);
        self.names.type_name(ty)
    }

    /// The name of a type that the binder has not looked at.
    fn unresolved_type(&mut self, written: &ast::TypeName) -> String {
        let mut text = match written.interval_fields {
            Some((first, last)) if first == last => format!("INTERVAL {first}"),
            Some((first, last)) => format!("INTERVAL {first} TO {last}"),
            None => written.name.to_string(),
        };
        if !written.modifiers.is_empty() {
            let modifiers = written.modifiers.iter().map(|modifier| self.text(modifier));
            text += &format!("({})", list(modifiers));
        }
        text + when(!written.array_bounds.is_empty(), "[]")
    }

    /// An explicit cast. Those that change nothing are stored, but not shown.
    pub(super) fn cast(&mut self, operand: &ast::Expr, ty: Type) -> Fragment {
        self.depend_on_type(ty.oid);
        let (from, name) = (self.type_of(operand), self.names.type_name(ty));
        let has_type = from.is_some_and(|from| from.oid == ty.oid);
        match &operand.kind {
            ExprKind::Literal(Literal::String(_))
                if ty.oid == Oid::UNKNOWN || has_type && ty.oid == Oid::REGCLASS =>
            {
                return self.expr(operand);
            }
            _ if self.is_stored() => {}
            ExprKind::Literal(literal) if has_type || *literal == Literal::Null => {
                return self.literal(operand, literal, Some(ty));
            }
            ExprKind::Array(elements) if elements.is_empty() => {
                return Fragment::atom(format!("ARRAY[]::{name}"));
            }
            ExprKind::Array(elements) => {
                if let Some(array) = self.cast_elements(elements, ty) {
                    return array;
                }
            }
            // The cast keeps `ANY ((SELECT …)::type[])` from being read as ANY of a subquery.
            ExprKind::Subquery(_) => {}
            _ if from == Some(ty) => return self.expr(operand),
            _ => {}
        }
        let operand = self
            .reshaped(operand, ty.oid)
            .unwrap_or_else(|| self.expr(operand));
        let is_through_text = from.is_some_and(|from| from.oid.is_text()) && !ty.oid.is_text();
        let is_enclosed = is_through_text && matches!(operand.class, Class::Operator | Class::Concatenation);
        Fragment::new(
            self.names.style.cast(operand, &name).text,
            if is_enclosed { Class::Enclosed } else { Class::Atom },
        )
    }

    /// The cast of an ARRAY constructor is one of its elements.
    fn cast_elements(&mut self, elements: &[ast::Expr], ty: Type) -> Option<Fragment> {
        let catalog = self.names.catalog;
        let element_of = |oid: Oid| catalog.element_type(oid);
        let element = Type {
            oid: element_of(ty.oid)?,
            ..ty
        };
        let is_array = |value: &ast::Expr| {
            matches!(value.kind, ExprKind::Array(_))
                || self.type_of(value).is_some_and(|ty| element_of(ty.oid).is_some())
        };
        let ty = if elements.iter().any(is_array) {
            ty
        } else {
            element
        };
        let elements = meridian_sql_types::stack::with_stack(|| {
            elements.iter().map(|value| self.cast(value, ty)).collect()
        });
        Some(Fragment::atom(format!(
            "ARRAY[{}]",
            self.names.style.list(elements)
        )))
    }

    /// An operand that its context converts to this type without being told to.
    pub(super) fn coerced(&mut self, expr: &ast::Expr, ty: Option<Oid>) -> Fragment {
        if let Some(reshaped) = ty.and_then(|ty| self.reshaped(expr, ty)) {
            return reshaped;
        }
        let from = self.type_of(expr).map(|ty| ty.oid);
        let Some(ty) =
            ty.filter(|ty| !self.is_stored() && *ty != Oid::RECORD && from.is_some_and(|from| from != *ty))
        else {
            return self.expr(expr);
        };
        match &expr.kind {
            ExprKind::Literal(literal @ Literal::Null) => self.literal(expr, literal, Some(ty.into())),
            ExprKind::Literal(literal @ Literal::String(_)) if ty.is_text() || ty == Oid::UNKNOWN => {
                self.literal(expr, literal, Some(ty.into()))
            }
            _ if from == Some(Oid::UNKNOWN) => self.expr(expr),
            _ => {
                let operand = self.expr(expr);
                self.names.style.cast(operand, &self.names.type_name(ty))
            }
        }
    }

    /// The types with which the operands of a node are used. One that is used with several, or
    /// that the binder has rewritten, keeps its own: binding the text casts it again.
    pub(super) fn operand_types(&self, parent: &ast::Expr, operands: &[&ast::Expr]) -> Vec<Option<Oid>> {
        let own_type = |operand: &&ast::Expr| self.type_of(operand).map(|ty| ty.oid);
        if self.is_stored() || operands.len() > MAX_OPERANDS {
            return operands.iter().map(own_type).collect();
        }
        let bound: Vec<Option<Expr>> = operands
            .iter()
            .map(|operand| self.mentions.bound(operand).map(outline))
            .collect();
        let operand_at = |part: &Expr| {
            let part = outline(part);
            bound.iter().flatten().find(|operand| **operand == part)
        };
        let mut uses: Vec<(&Expr, Oid)> = Vec::new();
        let mut pending = self
            .mentions
            .operation(parent)
            .map_or_else(Vec::new, Expr::children);
        while let Some(part) = pending.pop() {
            let used = match &part.kind {
                Kind::Const(_) => Some(part),
                Kind::Cast {
                    input,
                    is_explicit: false,
                } => operand_at(part).or_else(|| operand_at(input)),
                _ => operand_at(part),
            };
            match used {
                Some(used) => uses.push((used, part.ty.oid)),
                None => pending.extend(part.children()),
            }
        }
        let is_null = |expr: &Expr| matches!(expr.kind, Kind::Const(Datum::Null));
        let used_as = |operand: &Expr| {
            let is_untyped_null = is_null(operand) && operand.ty.oid == Oid::UNKNOWN;
            let mut own = uses
                .iter()
                .filter(|(used, _)| *used == operand || is_untyped_null && is_null(used));
            let ty = own.next()?.1;
            own.all(|(_, other)| *other == ty).then_some(ty)
        };
        let types = operands.iter().zip(&bound);
        types
            .map(|(operand, bound)| bound.as_ref().and_then(used_as).or_else(|| own_type(operand)))
            .collect()
    }

    /// The operands of a node with their implicit casts.
    pub(super) fn operands(&mut self, parent: &ast::Expr, operands: &[&ast::Expr]) -> Vec<Fragment> {
        let types = self.operand_types(parent, operands);
        operands
            .iter()
            .zip(types)
            .map(|(operand, ty)| self.coerced(operand, ty))
            .collect()
    }

    /// The operands of an operator, with the casts that PostgreSQL's operators need.
    pub(super) fn sides(&mut self, parent: &ast::Expr, operands: &[&ast::Expr]) -> Vec<Fragment> {
        let types = self.operand_types(parent, operands);
        let are_strings = types.iter().all(|ty| ty.is_some_and(Oid::is_text));
        let has_mixed_operator = types.windows(2).all(|pair| pair.first() == pair.last())
            && !matches!(&parent.kind, ExprKind::Binary { operator, .. } if ["%", "&", "|", "#"].contains(&operator.name.as_str()))
            && self.type_of(parent).is_none_or(|ty| ty.oid != Oid::INTERVAL)
            || matches!(parent.kind, ExprKind::QuantifiedArray { .. });
        let mut sides = Vec::new();
        for (operand, ty) in operands.iter().zip(types) {
            let ty = match (self.type_of(operand), ty) {
                (_, Some(Oid::VARCHAR)) if are_strings => Some(Oid::TEXT),
                (Some(from), Some(to)) if has_mixed_operator && have_common_operators(from.oid, to) => None,
                _ => ty,
            };
            sides.push(self.coerced(operand, ty));
        }
        sides
    }
}

/// Whether PostgreSQL has operators between two types, where Meridian casts to the wider one.
pub(crate) fn have_common_operators(from: Oid, to: Oid) -> bool {
    const FAMILIES: [&[Oid]; 4] = [
        &[Oid::INT2, Oid::INT4, Oid::INT8],
        &[Oid::FLOAT4, Oid::FLOAT8],
        &[Oid::DATE, Oid::TIMESTAMP, Oid::TIMESTAMPTZ],
        &[Oid::NAME, Oid::TEXT],
    ];
    FAMILIES
        .iter()
        .any(|family| family.contains(&from) && family.contains(&to))
}
