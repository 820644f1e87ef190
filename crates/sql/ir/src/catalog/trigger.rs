//! The descriptor of a trigger, which is a part of that of its table or view.

use meridian_sql_types::Oid;
pub use meridian_sql_types::clauses::{Enabled, TriggerEvent as Event, TriggerTiming as Timing};
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{Object, Table, View};

/// A trigger.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trigger {
    /// Its OID, and that of its constraint.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// When it fires.
    pub timing: Timing,
    /// For which commands, in the order of [`Event::ALL`].
    pub events: Vec<Event>,
    /// UPDATE OF: the ids of the columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<u32>,
    /// FOR EACH ROW, rather than FOR EACH STATEMENT.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_for_rows: bool,
    /// WHEN, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// What it calls.
    pub function: TriggerFunction,
    /// What the function finds in `TG_ARGV`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    /// The name of the transition table with the rows before the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_table: Option<String>,
    /// That of the one with the rows after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_table: Option<String>,
    /// In which sessions it fires.
    pub enabled: Enabled,
    /// Present for a constraint trigger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub constraint: Option<TriggerConstraint>,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// In a partition, the parent's trigger of which it is a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_from: Option<Oid>,
}

/// The function of a trigger.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TriggerFunction {
    /// One that a user has created.
    Routine(Oid),
    /// A built-in one, by its name, because its OID may change between versions.
    BuiltIn(String),
}

/// What only a constraint trigger has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TriggerConstraint {
    /// The name of the constraint, which is renamed apart from the trigger.
    pub name: String,
    /// FROM: a relation with which it is dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Oid>,
    /// Whether it is INITIALLY DEFERRED. `None`: it is not deferrable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initially_deferred: Option<bool>,
}

impl Trigger {
    /// The keyword after FOR EACH.
    pub fn level(&self) -> &'static str {
        if self.is_for_rows { "ROW" } else { "STATEMENT" }
    }

    /// Whether it fires in a session that has, or has not, the role of a replica.
    pub fn is_enabled(&self, is_replica: bool) -> bool {
        match self.enabled {
            Enabled::Origin => !is_replica,
            Enabled::Replica => is_replica,
            Enabled::Always => true,
            Enabled::Never => false,
        }
    }

    /// Whether its function gets the rows that an UPDATE or DELETE changes.
    pub fn sees_rows(&self) -> bool {
        (self.is_for_rows || self.old_table.is_some() || self.new_table.is_some())
            && self.events != [Event::Insert]
    }

    /// The objects that it names outside of its condition.
    pub fn named_objects(&self) -> impl Iterator<Item = Oid> {
        let routine = match self.function {
            TriggerFunction::Routine(oid) => Some(oid),
            TriggerFunction::BuiltIn(_) => None,
        };
        let from = self.constraint.as_ref().and_then(|constraint| constraint.from);
        routine.into_iter().chain(from)
    }
}

impl View {
    /// Whether INSTEAD OF triggers carry out this command.
    pub fn has_instead_of(&self, event: Event) -> bool {
        let mut triggers = self.triggers.iter();
        triggers.any(|trigger| trigger.timing == Timing::InsteadOf && trigger.events.contains(&event))
    }

    /// The view as the target of a statement that its triggers carry out.
    pub fn as_table(&self) -> Table {
        Table {
            columns: self.columns.clone(),
            triggers: self.triggers.clone(),
            ..Table::new(self.oid, self.schema, self.name.clone(), self.owner.clone())
        }
    }
}

impl Table {
    /// Whether it comes from [`View::as_table`]. Every other table has an index for its rows.
    pub fn stands_for_view(&self) -> bool {
        self.indexes.is_empty() && !self.triggers.is_empty()
    }

    /// The OIDs of its constraint triggers, with their constraints.
    pub fn trigger_constraints(&self) -> impl Iterator<Item = (Oid, &TriggerConstraint)> {
        let triggers = self.triggers.iter();
        triggers.filter_map(|trigger| Some((trigger.oid, trigger.constraint.as_ref()?)))
    }
}

impl Object {
    /// The triggers of a table or view, in the order of their names, in which they fire.
    pub fn triggers(&self) -> &[Trigger] {
        match self {
            Self::Table(Table { triggers, .. }) | Self::View(View { triggers, .. }) => triggers,
            _ => &[],
        }
    }

    /// A copy of a table, or what stands for a view.
    pub fn written_table(&self) -> Option<Table> {
        self.as_table()
            .cloned()
            .or_else(|| self.as_view().map(View::as_table))
    }

    /// The trigger with this OID.
    pub fn trigger(&self, oid: Oid) -> Option<&Trigger> {
        self.triggers().iter().find(|trigger| trigger.oid == oid)
    }

    /// Changes the triggers of a table or view, and keeps them in order.
    pub fn change_triggers(&mut self, change: impl FnOnce(&mut Vec<Trigger>)) {
        if let Self::Table(Table { triggers, .. }) | Self::View(View { triggers, .. }) = self {
            change(triggers);
            triggers.sort_by(|a, b| a.name.cmp(&b.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays() {
        let forms = [
            r#"{"oid":16400,"name":"t","timing":"after","events":["insert","delete","update"],"columns":[2],"is_for_rows":true,"condition":"/*2*/true","function":{"routine":16399},"arguments":["a"],"old_table":"o","new_table":"n","enabled":"replica","constraint":{"name":"c","from":16390,"initially_deferred":true},"comment":"x"}"#,
            r#"{"oid":16401,"name":"u","timing":"instead_of","events":["truncate"],"function":{"built_in":"f"},"enabled":"never"}"#,
        ];
        for form in forms {
            let trigger: Trigger = serde_json::from_str(form).unwrap();
            assert_eq!(serde_json::to_string(&trigger).unwrap(), form);
        }
    }
}
