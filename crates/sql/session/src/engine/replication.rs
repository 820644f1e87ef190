//! Replication connections, through which subscribers get the changes of published tables.
//!
//! Positions come from [`slots::WalReader`], and mean the same on every node.
//!
//! The protocol is in [`meridian_sql_replication::walsender`].

mod upkeep;

use std::sync::Arc;

use meridian_sql_executor::ExportedSnapshot;
use meridian_sql_executor::slots::{self, NewSlot, PLUGIN, require_walsender};
use meridian_sql_ir::store::{Locker, Transaction};
use meridian_sql_replication::walsender::command::{self, Command, Snapshot};
use meridian_sql_replication::walsender::{Output, Sender};
use meridian_sql_types::backends::Query;
use meridian_sql_types::error::state;
use meridian_sql_types::session::Reply;
use meridian_sql_types::types::opaque::lsn::lsn_text;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, random};
use meridian_types::{LockRequest, LockWait, LockerId};

pub use self::upkeep::SlotHold;
use super::block::BlockState;
use super::client::EngineSession;
use super::describe::computed_column;

/// Keeps a snapshot that CREATE_REPLICATION_SLOT has exported, and the proof of that.
pub(super) struct Export {
    _pin: Arc<dyn Transaction>,
    _proof: Arc<dyn Locker>,
}

fn one_row(tag: &'static str, fields: [(&str, Oid, Datum); 4]) -> Reply {
    let column = |(name, ty, value): (&str, Oid, Datum)| (computed_column(name, ty.into()), value);
    let (columns, row) = fields.into_iter().map(column).unzip();
    Reply::Row(tag, columns, row)
}

fn misplaced(snapshot: &str, rule: &str) -> SqlError {
    let what = format!("CREATE_REPLICATION_SLOT ... (SNAPSHOT '{snapshot}') {rule}");
    SqlError::new(state::ACTIVE_SQL_TRANSACTION, what)
}

impl EngineSession {
    /// Runs a text that [`command::is_command`].
    pub(super) async fn run_replication(&mut self, text: &str) -> SqlResult<Reply> {
        if self.block.state == BlockState::Failed {
            return Err(SqlError::failed_transaction());
        }
        let command = command::parse(text)?;
        self.begin_statement().await?;
        require_walsender(&self.context)?;
        let context = &self.context;
        let query = Query {
            text,
            ..Query::default()
        };
        context
            .backend
            .begin(context, query, context.transaction_time, context.statement_time);
        match command {
            Command::IdentifySystem => self.identify_system().await,
            Command::CreateSlot {
                name,
                is_temporary,
                plugin,
                snapshot,
            } => self.create_slot(&name, is_temporary, &plugin, snapshot).await,
            Command::DropSlot { name, waits } => {
                let (locks, context) = (self.locks.clone(), self.context.clone());
                locks.slots.remove(&name, waits, &context).await?;
                Ok(Reply::Done("DROP_REPLICATION_SLOT"))
            }
            Command::Start { name, from, options } => {
                self.start_replication(&name, from, Output::of(&options)?).await
            }
        }
    }

    async fn identify_system(&mut self) -> SqlResult<Reply> {
        let store = self.engine.store.clone();
        let system = slots::system_identifier(&*store).await?;
        let position = self.locks.clone().slots.current().await?.position();
        let fields = [
            ("systemid", Oid::TEXT, Datum::text(system)),
            ("timeline", Oid::INT4, Datum::Int4(1)),
            ("xlogpos", Oid::TEXT, Datum::text(lsn_text(position))),
            ("dbname", Oid::TEXT, Datum::text(self.context.database.as_str())),
        ];
        Ok(one_row("IDENTIFY_SYSTEM", fields))
    }

    fn check_snapshot(&self, snapshot: Snapshot) -> SqlResult<()> {
        let is_in_block = self.block.is_explicit();
        let level = self.context.settings.text("transaction_isolation");
        let rule = match snapshot {
            Snapshot::Export if is_in_block => {
                return Err(misplaced("export", "must not be called inside a transaction"));
            }
            Snapshot::Use if !is_in_block => "must be called inside a transaction",
            Snapshot::Use if level != "repeatable read" => {
                "must be called in REPEATABLE READ isolation mode transaction"
            }
            Snapshot::Use if self.has_used_snapshot() => "must be called before any query",
            Snapshot::Use | Snapshot::Export | Snapshot::Nothing => return Ok(()),
        };
        Err(misplaced("use", rule))
    }

    async fn create_slot(
        &mut self,
        name: &str,
        is_temporary: bool,
        plugin: &str,
        snapshot: Snapshot,
    ) -> SqlResult<Reply> {
        self.check_snapshot(snapshot)?;
        let (store, locks, context) = (
            self.engine.store.clone(),
            self.locks.clone(),
            self.context.clone(),
        );
        let new = NewSlot {
            name,
            plugin,
            database: self.engine.known_catalog().database.number,
            is_temporary,
        };
        let reserved = locks.slots.reserve(new, &context).await?;
        let at = reserved.start.at - 1;
        let (mut exported, mut export) = (Datum::Null, None);
        match snapshot {
            Snapshot::Nothing => {}
            Snapshot::Use => self.begin_at(at).await?,
            Snapshot::Export => {
                let (identifier, lock) = ExportedSnapshot::proof(context.session_id, at, false, true);
                let id = LockerId {
                    session: context.session_id,
                    scope: random::identifier(),
                };
                let locker = store.locker(id);
                let locker =
                    locker.ok_or_else(|| SqlError::unsupported("exporting a snapshot without locks"))?;
                let request = LockRequest {
                    locks: vec![lock],
                    watched: Vec::new(),
                    wait: LockWait::Briefly,
                    is_firm: false,
                };
                locker.lock(request).await?;
                exported = Datum::text(identifier);
                export = Some(Export {
                    _pin: reserved.pin.clone(),
                    _proof: locker,
                });
            }
        }
        let position = locks.slots.complete(reserved, &context).await?;
        self.export = export;
        let fields = [
            ("slot_name", Oid::TEXT, Datum::text(name)),
            ("consistent_point", Oid::TEXT, Datum::text(lsn_text(position))),
            ("snapshot_name", Oid::TEXT, exported),
            ("output_plugin", Oid::TEXT, Datum::text(PLUGIN)),
        ];
        Ok(one_row("CREATE_REPLICATION_SLOT", fields))
    }

    async fn start_replication(&mut self, name: &str, from: u64, output: Output) -> SqlResult<Reply> {
        self.refuse_explicit_block("START_REPLICATION")?;
        let (engine, locks, context) = (self.engine.clone(), self.locks.clone(), self.context.clone());
        // After a crash, the slot's claim then runs out during the grace period of its lock.
        (engine.claimant.doubt_leases)();
        let (txn, _) = slots::present(&*engine.store).await?;
        let catalog = engine.load_catalog(&*txn, &engine.known_catalog()).await?;
        txn.rollback().await;
        let active = locks.slots.acquire(name, catalog.database.number).await?;
        let sender = Sender::new(engine.store.clone(), context, catalog, active, from, output)?;
        Ok(Reply::Stream(
            sender.into_replication(engine.monitor.jobs.commits()),
        ))
    }
}
