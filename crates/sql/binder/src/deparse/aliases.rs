//! Chooses the names of range variables and their columns, so that every reference keeps its
//! meaning.
//!
//! A range gets a name that no other one in its scope has. A column of a relation gets the name
//! that it has in the catalog, unless an alias or USING needs the old one. A column that was added
//! or renamed gives way to the names that the query relies on.

use meridian_sql_ir::catalog::{Column, Object};
use meridian_sql_types::Oid;
use meridian_sql_types::types::text::{MAX_NAME_BYTES, truncate};

use super::Deparser;
use crate::mentions::{JoinInput, RangeColumn, star_of};

/// A column that an item of FROM has when the text is read.
#[derive(Clone)]
pub(super) struct PrintedColumn {
    pub(super) name: String,
    /// `None` if it was added after the query was bound.
    pub(super) column: Option<RangeColumn>,
}

/// The name itself, or else the first free one of `name_1`, `name_2` and so on.
fn unique(name: &str, is_taken: &dyn Fn(&str) -> bool) -> String {
    let (mut candidate, mut number) = (name.to_owned(), 0);
    while is_taken(&candidate) {
        number += 1;
        let suffix = format!("_{number}");
        candidate = truncate(name, MAX_NAME_BYTES - suffix.len()).to_owned() + &suffix;
    }
    candidate
}

impl<'a> Deparser<'a> {
    /// The name of a range in the text.
    pub(super) fn range_name(&self, id: usize) -> &str {
        if let Some(name) = self.range_names.get(&id) {
            return name;
        }
        let Some(range) = self.mentions.range(id) else {
            return "";
        };
        let relation = range
            .relation
            .filter(|_| !range.has_alias)
            .and_then(|oid| self.names.relation_parts(oid));
        relation.map_or(&range.name, |(_, name)| name)
    }

    /// Gives all ranges the names that they were bound with, as OLD and NEW need it.
    pub(crate) fn keep_range_names(&mut self) {
        let ranges = self.mentions.ranges.iter();
        self.range_names
            .extend(ranges.map(|(id, info)| (*id, info.range.name.clone())));
    }

    /// Brings a range into scope, and names it unless it is a join without an alias.
    pub(super) fn name_range(&mut self, id: usize) {
        let is_join = self
            .mentions
            .ranges
            .get(&id)
            .is_some_and(|info| info.inputs.is_some());
        let wanted = match self.range_name(id) {
            "" if is_join => None,
            "" => Some("unnamed_subquery"),
            name => Some(name),
        };
        let is_taken = |name: &str| {
            let mut others = self
                .ranges_in_scope
                .iter()
                .filter_map(|other| self.range_names.get(other));
            others.any(|other| other == name)
                || self.mentions.whole_rows.contains(&id) && self.is_column_name(name)
        };
        let name = wanted.map(|wanted| unique(wanted, &is_taken));
        self.range_names.extend(name.map(|name| (id, name)));
        self.ranges_in_scope.push(id);
    }

    /// Whether a column could hide the whole row of a range with this name.
    fn is_column_name(&self, name: &str) -> bool {
        self.mentions.ranges.values().any(|info| {
            let definers = info.range.definers();
            let mut current = definers.filter_map(|oid| self.relation_columns(oid)).flatten();
            info.range.columns.iter().any(|column| column.name == name)
                || current.any(|column| column.name == name)
        })
    }

    fn relation_columns(&self, oid: Oid) -> Option<&'a [Column]> {
        match &**self.names.catalog.object(oid)? {
            Object::Table(table) => Some(&table.columns),
            Object::View(view) => Some(&view.columns),
            Object::Type(found) => Some(found.attributes()),
            Object::Schema(_)
            | Object::Routine(_)
            | Object::Sequence(_)
            | Object::Enum(_)
            | Object::Collation(_) => None,
        }
    }

    /// The relation and the id of a column, if its range is a relation or has a composite type.
    pub(super) fn source(&self, (range, position): RangeColumn) -> Option<(Oid, u32)> {
        self.mentions.range(range)?.source(position)
    }

    /// The name of a column in the text.
    pub(super) fn column_name(&self, column: RangeColumn) -> String {
        let column = self.mentions.origin(column);
        let renamed = || {
            let (relation, id) = self.source(column).filter(|_| self.renames_columns)?;
            Some(
                &self
                    .relation_columns(relation)?
                    .iter()
                    .find(|column| column.id == id)?
                    .name,
            )
        };
        let name = self.column_names.get(&column).or_else(renamed);
        name.map_or(self.mentions.column_name(column), String::as_str)
            .to_owned()
    }

    /// The columns of a range that is not a join.
    pub(super) fn slots(&self, id: usize) -> Vec<PrintedColumn> {
        let Some(range) = self.mentions.range(id) else {
            return Vec::new();
        };
        let as_bound = |column| PrintedColumn {
            name: self.mentions.column_name(column).to_owned(),
            column: Some(column),
        };
        // The present columns of a relation or a type, which had these positions.
        let present = |definer: Oid, positions: std::ops::Range<usize>| {
            let slot = |column: &Column| {
                let position = positions
                    .clone()
                    .find(|at| range.source(*at) == Some((definer, column.id)));
                PrintedColumn {
                    name: column.name.clone(),
                    column: position.map(|position| (id, position)),
                }
            };
            let visible = self
                .relation_columns(definer)?
                .iter()
                .filter(|column| !column.is_hidden);
            Some(visible.map(slot).collect::<Vec<PrintedColumn>>())
        };
        if let Some(slots) = range
            .relation
            .and_then(|oid| present(oid, 0..range.columns.len()))
        {
            return slots;
        }
        let mut slots: Vec<PrintedColumn> = star_of(range).map(as_bound).collect();
        for result in range.typed_results.iter().rev() {
            let positions = result.start..result.start + result.ids.len();
            if let Some(new) =
                present(result.definer, positions.clone()).filter(|_| positions.end <= slots.len())
            {
                slots.splice(positions, new);
            }
        }
        slots
    }

    /// Makes the columns of the inputs of a join those of its range.
    pub(super) fn adopt_slots(&self, id: usize, slots: &mut [PrintedColumn]) {
        let inputs = self
            .mentions
            .ranges
            .get(&id)
            .and_then(|info| info.inputs.as_deref())
            .unwrap_or_default();
        for slot in slots {
            let is_input = |input: &JoinInput| matches!(input, JoinInput::Column(column) if slot.column == Some(*column));
            if let Some(position) = inputs.iter().position(is_input) {
                slot.column = Some((id, position));
            }
        }
    }

    /// Names the columns of a range whose first `aliases` columns had an alias. Returns whether the
    /// text needs a list of them.
    pub(super) fn name_columns(&mut self, id: usize, slots: &mut [PrintedColumn], aliases: usize) -> bool {
        let mentions = self.mentions;
        let old_name = |slot: &PrintedColumn| {
            let column = slot.column?;
            let old = mentions.column_name(column);
            let is_kept = !self.renames_columns
                || old == slot.name
                || column.1 < aliases
                || mentions.join_columns.contains(&column);
            is_kept.then_some(old)
        };
        let kept: Vec<Option<&str>> = slots.iter().map(old_name).collect();
        let using = mentions.ranges.get(&id).map_or(&[][..], |info| &info.using_names);
        let mut given: Vec<String> = Vec::new();
        let mut needs_list = false;
        for (slot, old) in slots.iter_mut().zip(&kept) {
            let is_given = |name: &str| given.iter().any(|other| other == name);
            let is_taken = |name: &str| {
                is_given(name) || kept.contains(&Some(name)) || using.iter().any(|other| other == name)
            };
            let name = match *old {
                // A whole row shows the names of its fields, even equal ones.
                Some(old) if !is_given(old) || mentions.whole_rows.contains(&id) => old.to_owned(),
                _ => unique(old.unwrap_or(&slot.name), &is_taken),
            };
            needs_list |= name != slot.name;
            self.column_names
                .extend(slot.column.map(|column| (column, name.clone())));
            slot.name.clone_from(&name);
            given.push(name);
        }
        // Only for tables, views and joins are the names without aliases known here.
        let is_known = mentions.ranges.get(&id).is_some_and(|info| {
            info.inputs.is_some()
                || info
                    .range
                    .relation
                    .and_then(|oid| self.relation_columns(oid))
                    .is_some()
        });
        needs_list || aliases > 0 && !is_known
    }
}
