//! The state of a migration: an empty schema in the target, with a comment in JSON.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::server::{Server, literal};
use super::suspension::Suspended;
use crate::failure::Failure;

/// Matches the name that a migration gives its schema, subscription, publication and slot. Such
/// names need no quotes.
pub(super) const NAMES: &str = "'^meridian_migrate_[0-9a-f]{8}$'";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Following,
    /// Following, with suspended constraints or triggers. An older `kv-cli`, which would not
    /// restore them, refuses this phase.
    Suspending,
    /// The data is complete. Only the subscription, slot and publication remain to be dropped.
    CutOver,
    Abandoned,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Random, so that the subscription of an abandoned migration never finds a later one's slot.
    #[serde(skip)]
    pub name: String,
    /// The source's system identifier, and the OID of its database.
    source: String,
    pub phase: Phase,
    /// The tables and sequences that the user has agreed to go without.
    pub left_out: BTreeSet<String>,
    /// Whether it has begun with `--no-owner`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub omits_owners: bool,
    /// The fingerprints of the definitions that have differed from the start.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) suspended: Vec<Suspended>,
}

impl State {
    pub(super) async fn create(
        source: &Server,
        target: &Server,
        left_out: BTreeSet<String>,
        omits_owners: bool,
        accepted: BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let mut state = Self {
            name: format!("meridian_migrate_{:08x}", rand::random::<u32>()),
            source: identity(source).await?,
            phase: Phase::Following,
            left_out,
            omits_owners,
            accepted,
            suspended: Vec::new(),
        };
        target.run(&format!("CREATE SCHEMA {}", state.name)).await?;
        state.enter(Phase::Following, target).await?;
        Ok(state)
    }

    /// The migration into the target, if there is one.
    pub(super) async fn of_target(target: &Server) -> Result<Option<Self>, Failure> {
        let query = format!(
            "SELECT nspname, obj_description(oid, 'pg_namespace') FROM pg_namespace WHERE nspname ~ {NAMES}"
        );
        let row = target.query(&query).await?.pop();
        row.map(|row| Self::parse(row.text(0), row.text(1))).transpose()
    }

    /// The same. Fails if it has another source.
    pub(super) async fn load(source: &Server, target: &Server) -> Result<Option<Self>, Failure> {
        let state = Self::of_target(target).await?;
        if let Some(state) = &state
            && state.source != identity(source).await?
        {
            let what = "a migration from another source into this database has begun";
            return Err(Failure::failed(what).advise("name that source, or another database with --to"));
        }
        Ok(state)
    }

    pub fn parse(name: &str, comment: &str) -> Result<Self, Failure> {
        let state: Self = serde_json::from_str(comment).map_err(|error| {
            Failure::failed(format!("the comment of the schema {name} is unreadable: {error}"))
                .advise("use the kv-cli that began the migration, or drop that schema and use --abandon")
        })?;
        Ok(Self {
            name: name.to_owned(),
            ..state
        })
    }

    pub(super) async fn enter(&mut self, phase: Phase, target: &Server) -> Result<(), Failure> {
        self.phase = phase;
        let comment = serde_json::to_string(&*self).map_err(std::io::Error::from)?;
        target
            .run(&format!(
                "COMMENT ON SCHEMA {} IS {}",
                self.name,
                literal(&comment)
            ))
            .await
    }

    /// The statements that bring back what is still suspended.
    pub(super) fn restorations(&self) -> Vec<String> {
        let all = self.suspended.iter().filter(|_| self.phase == Phase::Suspending);
        all.map(|suspended| suspended.restoration.clone()).collect()
    }

    pub(super) async fn remove(&self, target: &Server) -> Result<(), Failure> {
        target.run(&format!("DROP SCHEMA {}", self.name)).await
    }
}

async fn identity(source: &Server) -> Result<String, Failure> {
    let query = "SELECT system_identifier || '/' || oid FROM pg_control_system(), pg_database
        WHERE datname = current_database()";
    Ok(source.row(query).await?.text(0).to_owned())
}
