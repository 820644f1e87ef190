//! SELECT, and the keys that may refer to its output columns.

use meridian_sql_parser::ast::{self, Distinct, ExprKind, GroupingElement, Literal};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

use super::columns::Output;
use super::precedence::Class;
use super::query::Outputs;
use super::{Deparser, append, concat, list, separated, when};
use crate::mentions::Reference;

const UNNAMED: &str = "?column?";

/// The output column that a key names or numbers, and its number.
fn output_of<'o>(key: &ast::Expr, outputs: &'o [Output]) -> Option<(i64, &'o Output)> {
    (1..).zip(outputs).find(|(number, output)| match &key.kind {
        ExprKind::Literal(Literal::Integer(written)) => written == number,
        ExprKind::Column(parts) => matches!(parts.as_slice(), [name] if *name == output.name),
        _ => false,
    })
}

impl Deparser<'_> {
    pub(super) fn select(&mut self, select: &ast::Select, naming: Outputs<'_>) -> (String, Vec<Output>) {
        // A query with INTO does not bind.
        let ast::Select {
            distinct,
            items,
            into: _,
            from,
            filter,
            group_by,
            group_distinct,
            having,
            windows,
        } = select;
        // This names the columns, so it comes first.
        let tables: Vec<String> = from.iter().map(|item| self.table_reference(item).0).collect();
        let outputs: Vec<Output> = items
            .iter()
            .flat_map(|item| self.select_item(item, from, naming))
            .collect();
        let mut text = " SELECT".to_owned();
        match distinct {
            None => {}
            Some(Distinct::Rows) => text += " DISTINCT",
            Some(Distinct::On(keys)) => {
                text += &format!(
                    " DISTINCT ON ({})",
                    list(keys.iter().map(|key| self.sort_key(key, &outputs)))
                )
            }
        }
        let next = format!(",{}", self.clause_line(4));
        for (index, output) in outputs.iter().enumerate() {
            let item = self.named_output(output, naming.names.get(index), naming.are_visible);
            text += match index {
                0 => " ",
                _ if item.starts_with('\n') => ",",
                _ => &next,
            };
            append(&mut text, &item);
        }
        if !tables.is_empty() {
            text += &format!("{}FROM {}", self.clause_line(3), separated(tables, &next));
        }
        if let Some(filter) = filter {
            text += &concat(&[&self.clause_line(2), "WHERE ", &self.text(filter)]);
        }
        if !group_by.is_empty() {
            let keys = list(group_by.iter().map(|element| self.grouping(element, &outputs)));
            text += &concat(&[
                &self.clause_line(2),
                "GROUP BY ",
                when(*group_distinct, "DISTINCT "),
                &keys,
            ]);
        }
        if let Some(having) = having {
            text += &concat(&[&self.clause_line(1), "HAVING ", &self.text(having)]);
        }
        if !windows.is_empty() {
            let windows = list(windows.iter().map(|ast::NamedWindow { name, window }| {
                format!("{} AS {}", self.quoted(&name.value), self.window(window))
            }));
            text += &format!("{}WINDOW {windows}", self.clause_line(2));
        }
        (text, outputs)
    }

    fn select_item(
        &mut self,
        item: &ast::SelectItem,
        from: &[ast::FromItem],
        naming: Outputs<'_>,
    ) -> Vec<Output> {
        let (ast::SelectItem { expr, alias }, mentions) = (item, self.mentions);
        if expr.kind == ExprKind::Star(Vec::new()) {
            let columns = from
                .iter()
                .filter_map(|item| mentions.item(item))
                .flat_map(|item| &item.columns);
            return columns.map(|column| self.column_output(*column)).collect();
        }
        if let Some(columns) = self.expanded(expr) {
            return columns;
        }
        let name = alias
            .as_ref()
            .map(|alias| alias.value.clone())
            .or_else(|| mentions.output_name(expr));
        let name = name.unwrap_or_else(|| UNNAMED.to_owned());
        if let Some(Reference::Column(column)) = mentions.reference(expr) {
            return vec![Output {
                name,
                ..self.column_output(column)
            }];
        }
        let is_untyped = expr.kind == ExprKind::Literal(Literal::Null) && !naming.are_combined;
        vec![Output {
            value: if is_untyped {
                self.coerced(expr, Some(Oid::TEXT))
            } else {
                self.unexpanded(expr)
            },
            name,
            column: None,
        }]
    }

    fn named_output(&self, output: &Output, name: Option<&String>, is_visible: bool) -> String {
        let name = name.unwrap_or(&output.name);
        let text = self.names.style.delimited(output.value.clone());
        match output.column.as_deref().or((!is_visible).then_some(UNNAMED)) == Some(name) {
            true => text,
            false => format!("{text} AS {}", self.quoted(name)),
        }
    }

    /// A key of ORDER BY or DISTINCT ON, where the name of an output column hides others.
    pub(super) fn sort_key(&mut self, key: &ast::Expr, outputs: &[Output]) -> String {
        let text = self.plain_sort_key(key, outputs);
        let is_hidden = |output: &Output| self.quoted(&output.name) == text && output.value.text != text;
        match self.bare_range.filter(|_| outputs.iter().any(is_hidden)) {
            Some(range) => format!("{}.{text}", self.quoted(self.range_name(range))),
            None => text,
        }
    }

    fn plain_sort_key(&mut self, key: &ast::Expr, outputs: &[Output]) -> String {
        match output_of(key, outputs) {
            Some((number, output)) if self.is_stored() => match key.kind {
                ExprKind::Column(_) => self.quoted(&output.name),
                _ => number.to_string(),
            },
            None if self.is_whole_row(key) => self.unexpanded(key).text + ".*",
            Some((number, output)) => self.output_key(number, output, outputs),
            None => self.input_key(key),
        }
    }

    fn output_key(&self, number: i64, output: &Output, outputs: &[Output]) -> String {
        // A constant would be read as a position, and grouping sets tell equal columns apart.
        let is_repeated = outputs
            .iter()
            .filter(|other| other.value.text == output.value.text)
            .count()
            > 1;
        match output.value.class {
            Class::Column if !is_repeated => output.value.text.clone(),
            class if class == Class::Constant || is_repeated || self.is_stored() => number.to_string(),
            _ => self.key_text(output.value.clone()),
        }
    }

    fn input_key(&mut self, key: &ast::Expr) -> String {
        let value = self.expr(key);
        match self
            .type_of(key)
            .filter(|_| value.class == Class::Constant && !value.text.contains("::"))
        {
            Some(ty) if ty.oid != Oid::UNKNOWN => format!("{}::{}", value.text, self.names.type_name(ty)),
            _ => self.key_text(value),
        }
    }

    fn grouping(&mut self, element: &GroupingElement, outputs: &[Output]) -> String {
        match element {
            GroupingElement::Expr(key) => self.grouping_key(key, outputs),
            GroupingElement::Empty => "()".to_owned(),
            GroupingElement::Rollup(keys) => format!("ROLLUP{}", self.grouping_keys(keys, outputs)),
            GroupingElement::Cube(keys) => format!("CUBE{}", self.grouping_keys(keys, outputs)),
            GroupingElement::Sets(sets) => {
                let sets = sets.iter().map(|set| match set {
                    GroupingElement::Expr(key)
                        if !matches!(key.kind, ExprKind::Row { explicit: false, .. }) =>
                    {
                        format!("({})", self.grouping_key(key, outputs))
                    }
                    _ => with_stack(|| self.grouping(set, outputs)),
                });
                format!("GROUPING SETS ({})", list(sets))
            }
        }
    }

    fn grouping_keys(&mut self, keys: &[ast::Expr], outputs: &[Output]) -> String {
        format!(
            "({})",
            list(keys.iter().map(|key| self.grouping_key(key, outputs)))
        )
    }

    /// A key of GROUP BY, where the name of an input column hides that of an output column.
    fn grouping_key(&mut self, key: &ast::Expr, outputs: &[Output]) -> String {
        if let ExprKind::Row {
            fields,
            explicit: false,
        } = &key.kind
        {
            return with_stack(|| self.grouping_keys(fields, outputs));
        }
        match output_of(key, outputs).filter(|_| self.mentions.reference(key).is_none()) {
            Some((number, output)) => self.output_key(number, output, outputs),
            None => self.input_key(key),
        }
    }
}
