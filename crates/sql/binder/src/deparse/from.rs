//! The items of FROM.

use meridian_sql_parser::ast::{self, ExprKind, FromItem, JoinCondition, JoinKind};
use meridian_sql_types::stack::with_stack;

use super::aliases::PrintedColumn;
use super::query::Outputs;
use super::{Deparser, Style, list, when};
use crate::mentions::Item;
use crate::table_functions::XmlTable;

fn alias_count(alias: Option<&ast::Alias>) -> usize {
    alias.map_or(0, |alias| alias.columns.len())
}

impl Deparser<'_> {
    /// An item of FROM, and its columns.
    pub(super) fn table_reference(&mut self, written: &FromItem) -> (String, Vec<PrintedColumn>) {
        let item = self.mentions.item(written).cloned().unwrap_or_default();
        let id = item.range.unwrap_or_default();
        let mut slots = self.slots(id);
        let text = match written {
            FromItem::Join(join) => return with_stack(|| self.join(join, &item)),
            FromItem::Table {
                relation: ast::Relation { name, only },
                alias,
                sample,
            } => {
                let oid = self.mentions.range(id).and_then(|range| range.relation);
                let extension = oid.and_then(|oid| self.names.extension_home(oid)?.1);
                oid.into_iter()
                    .chain(extension)
                    .for_each(|oid| self.depend_on(oid, 0));
                let own = oid
                    .and_then(|oid| self.names.relation_parts(oid))
                    .map_or(name.name.as_str(), |(_, name)| name);
                let relation = oid.and_then(|oid| self.names.relation(oid, &self.ctes_in_scope));
                let mut text = format!(
                    "{}{}",
                    when(*only, "ONLY "),
                    relation.unwrap_or_else(|| self.quoted(own))
                );
                let has_list = self.name_columns(id, &mut slots, alias_count(alias.as_ref()));
                if has_list || alias.is_some() || own != self.range_name(id) {
                    text += &self.alias(id, &slots, has_list);
                }
                text + &sample
                    .as_ref()
                    .map_or_else(String::new, |sample| self.sample(sample))
            }
            FromItem::Subquery {
                lateral,
                query,
                alias,
            } => {
                let (query, _) = self.query(query, Outputs::VISIBLE);
                let has_list = self.name_columns(id, &mut slots, alias_count(alias.as_ref()));
                format!(
                    "{}({query}){}",
                    when(*lateral, "LATERAL "),
                    self.alias(id, &slots, has_list)
                )
            }
            FromItem::Function(function) => self.functions(function, id, &mut slots),
        };
        (text, slots)
    }

    fn alias(&self, id: usize, slots: &[PrintedColumn], has_list: bool) -> String {
        let name = format!(
            "{} {}",
            when(self.is_stored(), " AS"),
            self.quoted(self.range_name(id))
        );
        match has_list && !slots.is_empty() {
            true => format!(
                "{name}({})",
                list(slots.iter().map(|slot| self.quoted(&slot.name)))
            ),
            false => name,
        }
    }

    fn sample(&mut self, sample: &ast::TableSample) -> String {
        let ast::TableSample {
            method,
            arguments,
            repeatable,
        } = sample;
        let arguments = self.names.style.list(self.exprs(arguments));
        let seed = repeatable
            .as_ref()
            .map_or_else(String::new, |seed| format!(" REPEATABLE ({})", self.text(seed)));
        format!(" TABLESAMPLE {} ({arguments}){seed}", self.quoted(&method.name))
    }

    fn functions(&mut self, from: &ast::FromFunction, id: usize, slots: &mut [PrintedColumn]) -> String {
        let ast::FromFunction {
            lateral,
            rows_from,
            functions,
            with_ordinality,
            alias,
            definitions,
        } = from;
        let known = self.referenced.len();
        let mut text = list(functions.iter().map(|function| self.table_function(function)));
        if *rows_from {
            text = format!("ROWS FROM({text})");
        }
        let is_implied = !self.is_stored()
            && self.referenced.iter().skip(known).any(|range| {
                self.ranges_in_scope
                    .iter()
                    .skip(self.level_start)
                    .any(|local| local == range)
            });
        let has_list = self.name_columns(id, slots, alias_count(alias.as_ref()));
        // XMLTABLE and JSON_TABLE name their columns themselves.
        let is_xml = functions.first().and_then(XmlTable::of).is_some();
        let is_named = !has_list && (is_xml || text.starts_with("JSON_TABLE("));
        let (lateral, ordinality) = (
            when(*lateral || is_implied, "LATERAL "),
            when(*with_ordinality, " WITH ORDINALITY"),
        );
        format!(
            "{lateral}{text}{ordinality}{}{}",
            self.alias(id, slots, definitions.is_empty() && !is_named),
            self.column_definitions("", definitions)
        )
    }

    fn table_function(&mut self, function: &ast::TableFunction) -> String {
        if let Some(table) = XmlTable::of(function) {
            return self.xml_table(&table);
        }
        let ast::TableFunction { call, definitions } = function;
        let text = match &call.kind {
            ExprKind::Cast { operand, type_name } => {
                format!("CAST({} AS {})", self.text(operand), self.type_name(type_name))
            }
            ExprKind::Call(unnest) if unnest.name.name == "unnest" && unnest.arguments.len() > 1 => {
                self.text(call).replacen("unnest(", "UNNEST(", 1)
            }
            _ => self.text(call),
        };
        text + &self.column_definitions(" AS ", definitions)
    }

    fn column_definitions(&mut self, before: &str, definitions: &[ast::TypedColumn]) -> String {
        if definitions.is_empty() {
            return String::new();
        }
        let columns = definitions.iter().map(
            |ast::TypedColumn {
                 name,
                 type_name,
                 collation,
             }| {
                let collation = collation
                    .as_ref()
                    .map_or_else(String::new, |name| format!(" COLLATE {}", self.collation(name)));
                format!(
                    "{} {}{collation}",
                    self.quoted(&name.value),
                    self.type_name(type_name)
                )
            },
        );
        format!("{before}({})", list(columns))
    }

    fn join(&mut self, join: &ast::Join, item: &Item) -> (String, Vec<PrintedColumn>) {
        let ast::Join {
            left,
            kind,
            right,
            condition,
            alias,
        } = join;
        let is_parenthesized = self.names.style == Style::Parenthesized;
        let is_nested = matches!(right, FromItem::Join(inner) if inner.alias.is_none()) && !is_parenthesized;
        let ((left, left_slots), (right, right_slots)) =
            (self.table_reference(left), self.table_reference(right));
        let right = if is_nested { format!("({right})") } else { right };
        let condition = match condition {
            JoinCondition::On(condition) if is_parenthesized => format!(" ON ({})", self.text(condition)),
            JoinCondition::On(condition) => super::concat(&[" ON ", &self.text(condition)]),
            JoinCondition::Cross | JoinCondition::Natural if item.using.is_empty() => {
                when(*kind != JoinKind::Inner, " ON TRUE").to_owned()
            }
            // The item has the columns and the alias of USING.
            JoinCondition::Cross | JoinCondition::Natural | JoinCondition::Using { columns: _, alias: _ } => {
                self.using(item)
            }
        };
        let word = match kind {
            JoinKind::Inner => when(condition.is_empty(), "CROSS "),
            JoinKind::Left => "LEFT ",
            JoinKind::Right => "RIGHT ",
            JoinKind::Full => "FULL ",
        };
        let mut text = format!("{left}{}{word}JOIN {right}{condition}", self.clause_line(5));
        if is_parenthesized || alias.is_some() {
            text = format!("({text})");
        }
        let id = item.range.unwrap_or_default();
        let merged = item
            .using
            .iter()
            .enumerate()
            .map(|(position, (name, _, _))| PrintedColumn {
                name: name.clone(),
                column: Some((id, position)),
            });
        let others = left_slots
            .into_iter()
            .chain(right_slots)
            .filter(|slot| item.using.iter().all(|(name, _, _)| *name != slot.name));
        let mut slots: Vec<PrintedColumn> = merged.chain(others).collect();
        if alias.is_some() {
            self.adopt_slots(id, &mut slots);
            let has_list = self.name_columns(id, &mut slots, alias_count(alias.as_ref()));
            text += &self.alias(id, &slots, has_list);
        }
        (text, slots)
    }

    fn using(&mut self, item: &Item) -> String {
        for (_, left, right) in &item.using {
            self.depend_on_column(*left);
            self.depend_on_column(*right);
        }
        let alias = item.using_alias.map_or_else(String::new, |id| {
            format!(" AS {}", self.quoted(self.range_name(id)))
        });
        format!(
            " USING ({}){alias}",
            list(item.using.iter().map(|(name, _, _)| self.quoted(name)))
        )
    }
}
