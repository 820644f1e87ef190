//! The forms of SQL/JSON.

use meridian_sql_functions::quote;
use meridian_sql_parser::ast::{
    self, ExprKind, JsonBehavior, JsonClauses, JsonColumn, JsonForm, JsonResult, JsonWrapper, Literal,
};
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::text;

use super::precedence::OPERAND;
use super::{Deparser, list, when};
use crate::table_functions::json_table::{form_of, path_of};

/// How far each level of JSON_TABLE is indented.
const TABLE_INDENT: usize = 4;

impl Deparser<'_> {
    /// The call without FILTER and OVER, if it was bound as a form of SQL/JSON.
    pub(super) fn json_call(&mut self, expr: &ast::Expr, call: &ast::Call) -> Option<String> {
        let form = call.json_form().filter(|_| !self.is_legacy)?;
        let is_other = self.mentions.objects.contains_key(&call.name.location.0)
            || self.mentions.data_type(&call.name).is_some()
            || form == JsonForm::Object && !call.arguments.is_empty();
        let none = JsonClauses::default();
        let clauses = call.json.as_deref().or((!is_other).then_some(&none))?;
        let unique = when(clauses.unique_keys == Some(true), " WITH UNIQUE KEYS");
        let text = match form {
            JsonForm::Is => {
                let operand = self.coerced(&call.arguments.first()?.value, None);
                let kind = clauses
                    .item_type
                    .map_or_else(String::new, |kind| format!(" {}", kind.to_uppercase()));
                return Some(format!(
                    "({} IS JSON{kind}{unique})",
                    self.names.style.at(operand, OPERAND)
                ));
            }
            JsonForm::Parse | JsonForm::Scalar => self.json_argument(call, 0) + unique,
            JsonForm::Serialize => self.json_argument(call, 0) + &self.json_returning(expr, clauses),
            JsonForm::Object | JsonForm::ObjectAggregate => {
                let pairs = (0..clauses.pairs).map(|at| {
                    let key = match call.arguments.get(2 * at).map(|key| &key.value.kind) {
                        Some(ExprKind::Literal(Literal::String(key))) if !key.contains('\\') => {
                            quote::literal(key)
                        }
                        _ => self.json_argument(call, 2 * at),
                    };
                    format!("{key} : {}", self.json_argument(call, 2 * at + 1))
                });
                let nulls = when(clauses.absent_on_null == Some(true), " ABSENT ON NULL");
                list(pairs) + nulls + unique + &self.json_returning(expr, clauses)
            }
            JsonForm::Array | JsonForm::ArrayAggregate => {
                let mut text = list((0..call.arguments.len()).map(|at| self.json_argument(call, at)));
                if !call.order_by.is_empty() {
                    text += &format!(" {}", self.sort_clause(&call.order_by));
                }
                text + when(clauses.absent_on_null == Some(false), " NULL ON NULL")
                    + &self.json_returning(expr, clauses)
            }
            JsonForm::Exists | JsonForm::Value | JsonForm::Query => {
                let mut text = self.json_source(call);
                if !clauses.passing.is_empty() {
                    text += &format!(" PASSING {}", self.json_variables(call, clauses).join(", "));
                }
                if form != JsonForm::Exists {
                    text += &self.json_returning(expr, clauses);
                }
                text + &self.json_result(form, call, &clauses.result)
            }
            JsonForm::Table => self.json_table(call, clauses),
        };
        Some(format!("{}({text})", call.name.name.to_uppercase()))
    }

    fn json_argument(&mut self, call: &ast::Call, at: usize) -> String {
        let has_format = call
            .json
            .as_ref()
            .is_some_and(|clauses| clauses.formats.contains(&at));
        let text = call.arguments.get(at).map(|argument| self.text(&argument.value));
        text.unwrap_or_default() + when(has_format, " FORMAT JSON")
    }

    fn json_returning(&mut self, expr: &ast::Expr, clauses: &JsonClauses) -> String {
        let name = match &clauses.returning {
            Some(written) => Some(self.type_name(written)),
            None => self.type_of(expr).map(|ty| self.names.type_name(ty)),
        };
        name.map_or_else(String::new, |name| format!(" RETURNING {name}"))
    }

    /// The document and the path.
    fn json_source(&mut self, call: &ast::Call) -> String {
        let document = self.json_argument(call, 0);
        match call.arguments.get(1).map(|path| &path.value.kind) {
            Some(ExprKind::Literal(Literal::String(path))) => format!("{document}, {}", self.json_path(path)),
            _ => format!("{document}, {}", self.json_argument(call, 1)),
        }
    }

    fn json_path(&self, written: &str) -> String {
        let (ty, context) = (Oid::JSONPATH.into(), self.names.context);
        let normal = text::parse(written, ty, context).map(|path| text::to_string(&path, ty, context));
        quote::literal(normal.as_deref().unwrap_or(written))
    }

    fn json_variables(&mut self, call: &ast::Call, clauses: &JsonClauses) -> Vec<String> {
        let all = clauses.passing.iter().zip(2..);
        all.map(|(name, at)| format!("{} AS {}", self.json_argument(call, at), self.quoted(&name.value)))
            .collect()
    }

    /// The wrapper and the quotes of a query, and the behaviors that are not the defaults.
    fn json_result(&mut self, form: JsonForm, call: &ast::Call, result: &JsonResult) -> String {
        let mut text = String::new();
        if form == JsonForm::Query {
            text += match result.wrapper {
                None | Some(JsonWrapper::Without) => " WITHOUT WRAPPER",
                Some(JsonWrapper::Conditional) => " WITH CONDITIONAL WRAPPER",
                Some(JsonWrapper::Unconditional) => " WITH UNCONDITIONAL WRAPPER",
            };
            text += if result.omit_quotes == Some(true) {
                " OMIT QUOTES"
            } else {
                " KEEP QUOTES"
            };
        }
        for (behavior, event) in [(result.on_empty, "EMPTY"), (result.on_error, "ERROR")] {
            let words = match behavior {
                None | Some(JsonBehavior::Null | JsonBehavior::False) => continue,
                Some(JsonBehavior::EmptyArray) if form == JsonForm::Table => continue,
                Some(JsonBehavior::Error) => "ERROR",
                Some(JsonBehavior::True) => "TRUE",
                Some(JsonBehavior::Unknown) => "UNKNOWN",
                Some(JsonBehavior::EmptyArray) => "EMPTY ARRAY",
                Some(JsonBehavior::EmptyObject) => "EMPTY OBJECT",
                Some(JsonBehavior::Default(at)) => &format!("DEFAULT {}", self.json_argument(call, at)),
            };
            text += &format!(" {words} ON {event}");
        }
        text
    }

    fn json_table(&mut self, call: &ast::Call, clauses: &JsonClauses) -> String {
        let (indent, mut unnamed) = (self.indent + TABLE_INDENT, 0);
        let (line, inner) = (self.line(indent), self.line(indent + TABLE_INDENT));
        let mut text = format!("{line}{}", self.json_source(call));
        text += &self.json_path_name(clauses.path_name.as_ref(), &mut unnamed);
        if !clauses.passing.is_empty() {
            text += &format!(
                "{line}PASSING{inner}{}",
                self.json_variables(call, clauses).join(&format!(",{inner}"))
            );
        }
        text += &self.json_columns(call, &clauses.columns, indent, &mut unnamed);
        text + &self.json_result(JsonForm::Table, call, &clauses.result) + &self.line(self.indent)
    }

    fn json_path_name(&self, name: Option<&ast::Ident>, unnamed: &mut usize) -> String {
        let Some(name) = name else {
            *unnamed += 1;
            return format!(" AS json_table_path_{}", *unnamed - 1);
        };
        format!(" AS {}", self.quoted(&name.value))
    }

    fn json_columns(
        &mut self,
        call: &ast::Call,
        columns: &[JsonColumn],
        indent: usize,
        unnamed: &mut usize,
    ) -> String {
        let (line, inner) = (self.line(indent), self.line(indent + TABLE_INDENT));
        let mut ordered = Vec::from_iter(columns);
        ordered.sort_by_key(|column| matches!(column, JsonColumn::Nested { .. }));
        let texts = ordered.into_iter().map(|column| match column {
            JsonColumn::Ordinality(name) => format!("{} FOR ORDINALITY", self.quoted(&name.value)),
            JsonColumn::Typed(column) => {
                let ty = self
                    .mentions
                    .data_type(&column.type_name.name)
                    .map_or(Oid::TEXT, |ty| ty.oid);
                let form = form_of(column, ty);
                let kind = match form {
                    JsonForm::Exists => " EXISTS",
                    JsonForm::Query if ty.is_text() => " FORMAT JSON",
                    _ => "",
                };
                let (name, ty) = (self.quoted(&column.name.value), self.type_name(&column.type_name));
                let path = self.json_path(&path_of(column));
                format!(
                    "{name} {ty}{kind} PATH {path}{}",
                    self.json_result(form, call, &column.result)
                )
            }
            JsonColumn::Nested { path, name, columns } => {
                let head = format!(
                    "NESTED PATH {}{}",
                    self.json_path(path),
                    self.json_path_name(name.as_ref(), unnamed)
                );
                head + &with_stack(|| self.json_columns(call, columns, indent + TABLE_INDENT, unnamed))
            }
        });
        format!(
            "{line}COLUMNS ({inner}{}{line})",
            Vec::from_iter(texts).join(&format!(",{inner}"))
        )
    }
}
