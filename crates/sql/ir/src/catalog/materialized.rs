//! Materialized views: tables that only REFRESH writes.

use std::borrow::Cow;

use meridian_sql_types::Oid;
use serde::{Deserialize, Serialize};

use super::{Object, Table, View};

/// What makes a table a materialized view.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Materialized {
    /// The query, as SQL.
    pub query: String,
    /// The schemas in which the query looks up names.
    pub search_path: Vec<Oid>,
    /// The objects that the query uses.
    pub uses: Vec<Oid>,
    /// Whether it can be read. Not so WITH NO DATA.
    pub is_populated: bool,
}

impl Table {
    /// For a materialized view: a plain one with its name, owner, columns and query.
    pub fn source_view(&self) -> Option<View> {
        let materialized = self.materialized.as_ref()?;
        Some(View {
            oid: self.oid,
            schema: self.schema,
            name: self.name.clone(),
            owner: self.owner.clone(),
            columns: self.visible().cloned().collect(),
            query: materialized.query.clone(),
            search_path: materialized.search_path.clone(),
            uses: materialized.uses.clone(),
            options: Vec::new(),
            triggers: Vec::new(),
            acl: self.acl.clone(),
            comment: None,
            conversions: None,
        })
    }

    /// Whether it can be read.
    pub fn is_populated(&self) -> bool {
        self.materialized.as_ref().is_none_or(|view| view.is_populated)
    }
}

impl Object {
    /// Whether it is a materialized view.
    pub fn is_materialized(&self) -> bool {
        self.as_table().is_some_and(|table| table.materialized.is_some())
    }

    /// The view, if it is one of either kind.
    pub fn any_view(&self) -> Option<Cow<'_, View>> {
        match self.as_table() {
            Some(table) => table.source_view().map(Cow::Owned),
            None => self.as_view().map(Cow::Borrowed),
        }
    }
}
