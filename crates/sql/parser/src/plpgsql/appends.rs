//! Finds assignments that append to an array. A loop of them would otherwise copy it each time.

use meridian_sql_types::Oid;

use super::{Compiler, Op, Slot, Sql, Target};
use crate::ast::{Dml, Expr, ExprKind, Query, QueryBody, Select, Statement};

/// The operands of `a || b` or `array_append(a, b)`, if the query is only that.
fn operands(query: &mut Query) -> Option<(&mut Expr, &mut Expr)> {
    let QueryBody::Select(select) = &query.body else {
        return None;
    };
    let items = select.items.clone();
    let bare = Query::new(QueryBody::Select(Box::new(Select {
        items,
        ..Select::default()
    })));
    if *query != bare {
        return None;
    }
    match &mut only_item(query)?.kind {
        ExprKind::Binary {
            left,
            operator,
            right,
        } if operator.schema.is_none() && operator.name == "||" => Some((&mut **left, &mut **right)),
        ExprKind::Call(call) if call.name.dotted() == "array_append" => {
            let has_clause = call.distinct || call.variadic || call.filter.is_some() || call.over.is_some();
            let is_plain = !has_clause && call.order_by.is_empty();
            match call.arguments.as_mut_slice() {
                [array, element] if is_plain && element.name.is_none() => {
                    Some((&mut array.value, &mut element.value))
                }
                _ => None,
            }
        }
        _ => None,
    }
}

fn only_item(query: &mut Query) -> Option<&mut Expr> {
    match &mut query.body {
        QueryBody::Select(select) if select.items.len() == 1 => Some(&mut select.items.first_mut()?.expr),
        _ => None,
    }
}

impl Compiler<'_> {
    /// Emits `variable := value` as an [`Op::Append`], if it is one.
    pub(super) fn append(&mut self, slot: Slot, value: Sql) -> Option<()> {
        self.variable(slot).ok()?.ty.ty.oid.element()?;
        let (text, Statement::Dml(Dml::Query(query))) = self.program.sql.get(value.id)? else {
            return None;
        };
        let (text, mut whole, mut part) = (text.clone(), (**query).clone(), (**query).clone());
        let (array, element) = operands(&mut whole)?;
        let ExprKind::Column(parts) = &array.kind else {
            return None;
        };
        let (found, fields) = self.program.lookup(self.scope, parts)?;
        // A literal takes its type from the array.
        if found != slot || !fields.is_empty() || matches!(element.kind, ExprKind::Literal(_)) {
            return None;
        }
        let name = format!("appended value {}", value.id);
        *only_item(&mut part)? = element.clone();
        element.kind = ExprKind::Column(vec![name.clone()]);
        let (outer, value) = (self.scope, self.query_sql(&text, part));
        let element = self.declare(&name, Oid::UNKNOWN.into());
        let otherwise = self.query_sql(&text, whole);
        self.scope = outer;
        let (target, path) = (
            Target {
                slot: element,
                field: None,
            },
            Vec::new(),
        );
        self.emit(Op::Assign { target, path, value });
        self.emit(Op::Append {
            slot,
            element,
            otherwise,
        });
        Some(())
    }
}
