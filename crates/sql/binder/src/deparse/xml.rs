//! The constructs of SQL/XML.

use meridian_sql_parser::ast::{self, Argument, ExprKind};
use meridian_sql_types::Oid;
use meridian_sql_types::types::xml::names;

use super::precedence::{Class, Fragment};
use super::{Deparser, list, when};
use crate::table_functions::XmlTable;
use crate::xml::{clause, word};

impl Deparser<'_> {
    /// A call that was written with keywords, if it is such a construct.
    pub(super) fn xml_construct(&mut self, name: &str, arguments: &[Argument]) -> Option<Fragment> {
        let inner = match (name, arguments) {
            ("xmlelement", [name, parts @ ..]) => {
                let (attributes, contents) =
                    parts.split_at(parts.partition_point(|part| part.name.is_some()));
                let mut all = vec![format!("NAME {}", self.xml_name(word(name)))];
                if !attributes.is_empty() {
                    all.push(format!("XMLATTRIBUTES({})", self.xml_parts(attributes)));
                }
                all.extend((!contents.is_empty()).then(|| self.xml_parts(contents)));
                list(all)
            }
            ("xmlforest", parts) => self.xml_parts(parts),
            ("xmlconcat", parts) => list(parts.iter().map(|part| self.text(&part.value))),
            ("xmlexists", [path, document]) => self.xml_search(&path.value, &document.value),
            ("xmlparse", [form, text, spaces]) => {
                format!(
                    "{} {} {} WHITESPACE",
                    word(form),
                    self.xml_text(&text.value),
                    word(spaces)
                )
            }
            ("xmlpi", [target, data @ ..]) => {
                let target = format!("NAME {}", self.xml_name(word(target)));
                list(
                    [target]
                        .into_iter()
                        .chain(data.iter().map(|data| self.xml_text(&data.value))),
                )
            }
            ("xmlroot", [value, version, standalone @ ..]) => {
                let value = self.text(&value.value);
                let version =
                    clause(version).map_or_else(|| "NO VALUE".to_owned(), |version| self.xml_text(version));
                let standalone = standalone
                    .iter()
                    .map(|standalone| format!("STANDALONE {}", word(standalone)));
                list(
                    [value, format!("VERSION {version}")]
                        .into_iter()
                        .chain(standalone),
                )
            }
            ("xmlserialize", [form, value, target]) => {
                let ExprKind::Cast {
                    operand: _,
                    type_name,
                } = &target.value.kind
                else {
                    return None;
                };
                format!(
                    "{} {} AS {}",
                    word(form),
                    self.text(&value.value),
                    self.type_name(type_name)
                )
            }
            ("is_document", [value]) => {
                return Some(self.names.style.postfix(self.expr(&value.value), "IS DOCUMENT"));
            }
            _ => return None,
        };
        Some(Fragment::new(
            format!("{}({inner})", name.to_ascii_uppercase()),
            Class::Keyword,
        ))
    }

    fn xml_name(&self, name: &str) -> String {
        self.quoted(&names::to_identifier(name))
    }

    /// An argument that is converted to `text`.
    fn xml_text(&mut self, value: &ast::Expr) -> String {
        self.table_expression(value, Oid::TEXT)
    }

    /// Values of any type, with their names.
    fn xml_parts(&mut self, parts: &[Argument]) -> String {
        list(parts.iter().map(|Argument { name, value }| {
            let text = match &value.kind {
                ExprKind::Literal(literal @ (ast::Literal::String(_) | ast::Literal::Null)) => {
                    self.literal(value, literal, Some(Oid::UNKNOWN.into())).text
                }
                _ => self.text(value),
            };
            let Some(name) = name.as_ref().map(|name| &name.value) else {
                return text;
            };
            let label = self.xml_name(name);
            if names::from_identifier(&names::to_identifier(name), false) == *name {
                return format!("{text} AS {label}");
            }
            // Some names of columns are escaped further than any label is. Such a name needs the
            // mark once its column has another one.
            if text == label || text.ends_with(&format!(".{label}")) {
                return text;
            }
            format!("{text} AS {label}{}", names::COLUMN_MARK)
        }))
    }

    fn xml_search(&mut self, path: &ast::Expr, document: &ast::Expr) -> String {
        format!("({}) PASSING ({})", self.xml_text(path), self.text(document))
    }

    pub(super) fn xml_table(&mut self, table: &XmlTable<'_>) -> String {
        let mut text = String::from("XMLTABLE(");
        if !table.namespaces.is_empty() {
            let namespaces = list(table.namespaces.iter().map(|Argument { name, value }| {
                let prefix = self.quoted(name.as_ref().map_or("", |name| &name.value));
                let is_bare = matches!(
                    value.kind,
                    ExprKind::Literal(_)
                        | ExprKind::Cast {
                            operand: _,
                            type_name: _
                        }
                );
                format!(
                    "{}{}{} AS {prefix}",
                    when(!is_bare, "("),
                    self.xml_text(value),
                    when(!is_bare, ")")
                )
            }));
            text += &format!("XMLNAMESPACES ({namespaces}), ");
        }
        text += &self.xml_search(table.rows, table.document);
        let columns = list(table.columns.iter().map(|column| {
            let name = self.quoted(&column.definition.name.value);
            if column.is_ordinality {
                return format!("{name} FOR ORDINALITY");
            }
            let mut text = format!("{name} {}", self.type_name(&column.definition.type_name));
            text.extend(
                column
                    .default
                    .map(|default| format!(" DEFAULT ({})", self.text(default))),
            );
            text.extend(column.path.map(|path| format!(" PATH ({})", self.xml_text(path))));
            text + when(column.is_not_null, " NOT NULL")
        }));
        format!("{text} COLUMNS {columns})")
    }
}
