//! References to columns and whole rows, and the expansion of stars.

use meridian_sql_ir::catalog::Domain;
use meridian_sql_parser::ast::{self, ExprKind, Indirection, JoinKind};
use meridian_sql_types::keywords::quote_identifier;
use meridian_sql_types::stack::with_stack;

use super::Deparser;
use super::precedence::{Class, Fragment};
use crate::mentions::{JoinInput, RangeColumn, Reference, star_of};

/// An output column of a query.
pub(super) struct Output {
    pub(super) value: Fragment,
    pub(super) name: String,
    /// If it is a column, the name that it has without AS.
    pub(super) column: Option<String>,
}

impl Deparser<'_> {
    pub(super) fn reference(&mut self, expr: &ast::Expr, parts: &[String]) -> Fragment {
        if let Some(variable) = self.variable(expr, parts) {
            return variable;
        }
        let text = match self.mentions.reference(expr) {
            Some(Reference::Column(column)) if self.mentions.column(column).is_some() => {
                return self.column(column);
            }
            Some(Reference::Row(range)) => {
                self.referenced.push(range);
                // In a query no column has this name, and earlier releases read it better without a
                // star.
                let is_bare = self.is_stored()
                    && self.range_names.contains_key(&range)
                    && self.policy_range != Some(range);
                self.quoted(self.range_name(range)) + super::when(!is_bare, ".*")
            }
            Some(Reference::System(range)) => {
                self.system_columns.extend(parts.last().cloned());
                self.qualified(range, parts.last().map_or("", String::as_str))
            }
            // The output columns of a query belong to no range of FROM, and keep their names.
            Some(Reference::Column(_)) | None => {
                let mut names: Vec<_> = parts.iter().map(|part| quote_identifier(part)).collect();
                if matches!(expr.kind, ExprKind::Star(_)) {
                    names.push("*".to_owned());
                }
                names.join(".")
            }
        };
        Fragment::new(text, Class::Column)
    }

    pub(super) fn is_whole_row(&self, expr: &ast::Expr) -> bool {
        matches!(self.mentions.reference(expr), Some(Reference::Row(_)))
    }

    /// The column that `(row).name` means, if the row is that of a range.
    pub(super) fn column_of_row(&self, row: &ast::Expr, name: &str) -> Option<RangeColumn> {
        let Reference::Row(range) = self.mentions.reference(row)? else {
            return None;
        };
        star_of(self.mentions.range(range)?).find(|column| self.mentions.column_name(*column) == name)
    }

    /// A name with that of its range. The table that an expression belongs to has none.
    fn qualified(&mut self, range: usize, name: &str) -> String {
        self.referenced.push(range);
        let is_bare = self.policy_range == Some(range) && self.level_start == 0 && !self.is_stored()
            || self.bare_range == Some(range);
        match self.range_names.get(&range).filter(|_| !is_bare) {
            Some(range) => format!("{}.{}", self.quoted(range), self.quoted(name)),
            None => self.quoted(name),
        }
    }

    pub(super) fn column(&mut self, column: RangeColumn) -> Fragment {
        let column = self.mentions.origin(column);
        self.depend_on_column(column);
        if self
            .source(column)
            .is_some_and(|(table, _)| table == Domain::VALUE_TABLE)
        {
            return Fragment::new("VALUE".to_owned(), Class::Column);
        }
        let name = self.column_name(column);
        if let Some(JoinInput::Merged(left, kind, right)) = self.mentions.input(column)
            && !self.range_names.contains_key(&column.0)
        {
            return self.merged(column, left, kind, right);
        }
        Fragment::new(self.qualified(column.0, &name), Class::Column)
    }

    /// The value of a column that USING has merged. Its name alone could mean another one.
    fn merged(
        &mut self,
        column: RangeColumn,
        left: RangeColumn,
        kind: JoinKind,
        right: RangeColumn,
    ) -> Fragment {
        let (mentions, style) = (self.mentions, self.names.style);
        let [ty, left_type, right_type] =
            [column, left, right].map(|column| mentions.column(column).map(|column| column.value.ty));
        let mut side = |side: RangeColumn, own| {
            let value = with_stack(|| self.column(side));
            match ty.filter(|_| own != ty) {
                Some(ty) => style.cast(value, &self.names.type_name(ty)),
                None => value,
            }
        };
        match kind {
            JoinKind::Inner if left_type != ty && right_type == ty => side(right, right_type),
            JoinKind::Inner | JoinKind::Left => side(left, left_type),
            JoinKind::Right => side(right, right_type),
            JoinKind::Full => style.call("COALESCE", vec![side(left, left_type), side(right, right_type)]),
        }
    }

    pub(super) fn depend_on_column(&mut self, mut column: RangeColumn) {
        // The inputs of a merged column are recorded with their join.
        while let Some(JoinInput::Column(input)) = self.mentions.input(column) {
            column = input;
        }
        if let Some((relation, id)) = self.source(column) {
            self.depend_on(relation, id);
        }
    }

    pub(super) fn column_output(&mut self, column: RangeColumn) -> Output {
        let value = self.column(column);
        let own = (value.class == Class::Column).then(|| self.column_name(column));
        Output {
            value,
            name: self.mentions.column_name(column).to_owned(),
            column: own,
        }
    }

    /// The columns for which `t.*` or `(value).*` stands.
    pub(super) fn expanded(&mut self, expr: &ast::Expr) -> Option<Vec<Output>> {
        let mentions = self.mentions;
        let (row, path) = match &expr.kind {
            ExprKind::Star(_) => (expr, &[][..]),
            ExprKind::Indirection { base, path } => (&**base, path.strip_suffix(&[Indirection::Star])?),
            _ => return None,
        };
        if let (Some(Reference::Row(range)), []) = (mentions.reference(row), path) {
            return Some(
                star_of(mentions.range(range)?)
                    .map(|column| self.column_output(column))
                    .collect(),
            );
        }
        let (names, row) = (mentions.fields(expr)?, self.indirection(row, path).text);
        let field = |name: &String| Output {
            value: Fragment::atom(format!("({row}).{}", self.quoted(name))),
            name: name.clone(),
            column: None,
        };
        Some(names.iter().map(field).collect())
    }

    /// An expression where a star would be expanded.
    pub(super) fn unexpanded(&mut self, expr: &ast::Expr) -> Fragment {
        let mut value = self.expr(expr);
        if self.is_whole_row(expr) {
            value.text.truncate(value.text.trim_end_matches(".*").len());
        }
        value
    }

    /// The fields of ROW or of a row of VALUES.
    pub(super) fn expanded_list(&mut self, exprs: &[ast::Expr]) -> Vec<Fragment> {
        let mut values = Vec::new();
        for expr in exprs {
            match self.expanded(expr) {
                Some(columns) => values.extend(columns.into_iter().map(|column| column.value)),
                None => values.push(self.unexpanded(expr)),
            }
        }
        values
    }
}
