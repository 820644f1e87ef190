//! The isolation level and the access mode of transactions.
//!
//! DEFERRABLE promises that a serializable read-only transaction cannot fail. Here every snapshot
//! is safe in that sense, so the mode never has to wait.

use std::sync::Arc;

use meridian_sql_ir::store::Begin;
use meridian_sql_parser::ast::{IsolationLevel, Statement as Tree, TransactionMode};
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::client::EngineSession;
use super::lock_table::lock_of;
use super::notifications::is_signal;

const LEVEL_AFTER_QUERY: &str = "SET TRANSACTION ISOLATION LEVEL must be called before any query";

/// The modes of the running transaction, or of the next one.
pub(super) struct Modes {
    pub(super) begin: Begin,
    /// The isolation level that the client has named.
    pub(super) isolation: Option<IsolationLevel>,
    /// The default level when the transaction began, if it has changed settings since.
    pub(super) isolation_before: Option<IsolationLevel>,
    pub(super) is_deferrable: bool,
}

impl Modes {
    /// The modes of transactions that name none, also those of single statements.
    pub(super) fn default_of(context: &Context) -> Self {
        Self {
            begin: Begin {
                serializable: default_level(context) == IsolationLevel::Serializable,
                read_only: context.settings.is_on("default_transaction_read_only"),
                ..Begin::default()
            },
            isolation: None,
            isolation_before: None,
            is_deferrable: context.settings.is_on("default_transaction_deferrable"),
        }
    }
}

impl EngineSession {
    /// The isolation level. As in PostgreSQL, it is what the client has named, even if the
    /// transaction has stronger isolation.
    fn level(&self) -> IsolationLevel {
        let known = self.modes.isolation.or(self.modes.isolation_before);
        known.unwrap_or_else(|| default_level(&self.context))
    }

    /// Whether statements take their own snapshots. Otherwise READ COMMITTED is only a name.
    pub(super) fn is_read_committed(&self) -> bool {
        meridian_sql_executor::has_firm_locks(&self.context)
            && matches!(
                self.level(),
                IsolationLevel::ReadCommitted | IsolationLevel::ReadUncommitted
            )
            && !self.has_limits()
    }

    /// READ ONLY still allows writes to temporary tables. Without those, the store can enforce it,
    /// besides the check of each statement.
    pub(super) fn refuses_all_writes(&self) -> bool {
        self.modes.begin.read_only && self.context.temporary_schema.is_none()
    }

    pub(super) fn set_read_only(&mut self, is_read_only: bool) {
        self.modes.begin.read_only = is_read_only;
        if let Some(open) = &self.open {
            open.workspace.set_read_only(self.refuses_all_writes());
        }
    }

    fn mode_list(&self, is_read_only: bool) -> [TransactionMode; 3] {
        [
            TransactionMode::Isolation(self.level()),
            TransactionMode::ReadOnly(is_read_only),
            TransactionMode::Deferrable(self.modes.is_deferrable),
        ]
    }

    /// Shows the modes of the transaction in the settings.
    pub(super) fn publish_modes(&mut self) {
        for (name, value) in self.mode_list(self.modes.begin.read_only).map(setting_of_mode) {
            if self.context.settings.text(name) != value {
                Arc::make_mut(&mut self.context).settings.publish(name, value);
            }
        }
    }

    /// The modes with which AND CHAIN begins the next transaction, and whether the client has named
    /// the level.
    pub(super) fn chained_modes(&self) -> ([TransactionMode; 3], bool) {
        // The access mode of subtransactions ends with them.
        let outermost = self.open.as_ref().and_then(|open| open.savepoints.first());
        let modes =
            self.mode_list(outermost.map_or(self.modes.begin.read_only, |savepoint| savepoint.is_read_only));
        (modes, self.modes.isolation.is_some())
    }

    /// Changes the modes of the running transaction, as far as PostgreSQL allows it.
    pub(super) fn transaction_modes(&mut self, modes: &[TransactionMode]) -> SqlResult<()> {
        let is_nested = self.open.as_ref().is_some_and(|open| !open.savepoints.is_empty());
        let too_late = |what: &str| Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        let (mut begin, mut isolation) = (self.modes.begin, self.modes.isolation);
        for mode in modes {
            match *mode {
                TransactionMode::Deferrable(_) if is_nested || self.block.has_snapshot => {
                    return too_late(
                        "SET TRANSACTION [NOT] DEFERRABLE must come before any query or savepoint",
                    );
                }
                TransactionMode::Deferrable(is_deferrable) => self.modes.is_deferrable = is_deferrable,
                TransactionMode::ReadOnly(true) => begin.read_only = true,
                TransactionMode::ReadOnly(false) => {
                    if begin.read_only && is_nested {
                        return too_late(
                            "cannot set transaction read-write mode inside a read-only transaction",
                        );
                    }
                    if begin.read_only && self.block.has_snapshot {
                        return too_late("transaction read-write mode must be set before any query");
                    }
                    begin.read_only = false;
                }
                TransactionMode::Isolation(new) => {
                    // READ COMMITTED is PostgreSQL's default, which may be named at any time.
                    let is_default =
                        new == IsolationLevel::ReadCommitted && isolation.is_none() && !begin.serializable;
                    let is_change = new != isolation.unwrap_or_else(|| self.level()) && !is_default;
                    if is_change && self.block.has_snapshot {
                        return too_late(LEVEL_AFTER_QUERY);
                    }
                    if is_change && is_nested {
                        return too_late(
                            "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction",
                        );
                    }
                    begin.serializable = new == IsolationLevel::Serializable;
                    isolation = Some(new);
                }
            }
        }
        if let Some(open) = &self.open
            && (open.begin.serializable != begin.serializable || open.begin.read_only && !begin.read_only)
        {
            if !open
                .log
                .steps
                .iter()
                .all(|step| lock_of(step).is_some() || is_signal(step))
            {
                return too_late(LEVEL_AFTER_QUERY);
            }
            // Nothing was read yet, so the transaction can begin again.
            self.block.pending_locks.clone_from(&open.log.steps);
            self.block.held = Some(open.scope.held.clone());
            self.open = None;
        }
        (self.modes.begin, self.modes.isolation) = (begin, isolation);
        self.set_read_only(begin.read_only);
        Ok(())
    }
}

pub(super) fn level_name(level: IsolationLevel) -> &'static str {
    match level {
        IsolationLevel::Serializable => "serializable",
        IsolationLevel::RepeatableRead => "repeatable read",
        IsolationLevel::ReadCommitted => "read committed",
        IsolationLevel::ReadUncommitted => "read uncommitted",
    }
}

fn level_named(name: &str) -> IsolationLevel {
    use IsolationLevel::{ReadCommitted, ReadUncommitted, RepeatableRead, Serializable};
    let mut others = [Serializable, ReadCommitted, ReadUncommitted].into_iter();
    others
        .find(|level| level_name(*level) == name)
        .unwrap_or(RepeatableRead)
}

pub(super) fn default_level(context: &Context) -> IsolationLevel {
    level_named(context.settings.text("default_transaction_isolation"))
}

pub(super) fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

/// The name and the value of the setting that mirrors a mode.
pub(super) fn setting_of_mode(mode: TransactionMode) -> (&'static str, &'static str) {
    match mode {
        TransactionMode::Isolation(level) => ("transaction_isolation", level_name(level)),
        TransactionMode::ReadOnly(is_on) => ("transaction_read_only", on_or_off(is_on)),
        TransactionMode::Deferrable(is_on) => ("transaction_deferrable", on_or_off(is_on)),
    }
}

/// The reverse, for a canonical value.
pub(super) fn mode_of_setting(name: &str, value: &str) -> Option<TransactionMode> {
    match name {
        "transaction_isolation" => Some(TransactionMode::Isolation(level_named(value))),
        "transaction_read_only" => Some(TransactionMode::ReadOnly(value == "on")),
        "transaction_deferrable" => Some(TransactionMode::Deferrable(value == "on")),
        _ => None,
    }
}

/// Whether PostgreSQL takes a snapshot for a statement.
pub(super) fn takes_snapshot(tree: &Tree) -> bool {
    !matches!(
        tree,
        Tree::Transaction(_)
            | Tree::Lock(_)
            | Tree::Set { .. }
            | Tree::Reset(_)
            | Tree::Show(_)
            | Tree::SetConstraints { .. }
            | Tree::Fetch { .. }
            | Tree::Listen(_)
            | Tree::Unlisten(_)
            | Tree::Notify { .. }
            | Tree::Checkpoint
    )
}
