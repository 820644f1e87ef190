//! The functions of SQL for slots and positions, and `pg_replication_slots`.

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::store::LogHold;
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::state;
use meridian_sql_types::types::opaque::lsn::lsn;
use meridian_sql_types::value::Record;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{Listing, NewSlot, PLUGIN, Slot, WalReader, require_slot_user};
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare, void};

/// Until positions are counted, the changes of a transaction lie before its timestamp, and so
/// perhaps before a confirmed position. Debezium refuses to resume before `restart_lsn`.
const TIMED_RESTART_MARGIN: u64 = 1_000_000_000;

/// Every commit is durable, so there is only one position.
const fn position(name: &'static str) -> WaitingFunction {
    WaitingFunction {
        descriptor: declare(name, &[], Oid::PG_LSN),
        call: |run, _, _| {
            Box::pin(async move { Ok(lsn(run.session.locks.slots.current().await?.position())) })
        },
    }
}

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    position("pg_current_wal_lsn"),
    position("pg_current_wal_flush_lsn"),
    position("pg_current_wal_insert_lsn"),
    WaitingFunction {
        descriptor: declare(
            "pg_create_logical_replication_slot",
            &[Oid::NAME, Oid::NAME, Oid::BOOL, Oid::BOOL],
            Oid::RECORD,
        )
        .named(&["slot_name", "plugin", "temporary", "twophase"])
        .defaults(&["false", "false"])
        .returning(&[("slot_name", Oid::NAME), ("lsn", Oid::PG_LSN)]),
        call: |run, env, args| Box::pin(create(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare("pg_drop_replication_slot", &[Oid::NAME], Oid::VOID),
        call: |run, env, args| Box::pin(remove(run, env, args)),
    },
    WaitingFunction {
        descriptor: declare(
            "pg_replication_slot_advance",
            &[Oid::NAME, Oid::PG_LSN],
            Oid::RECORD,
        )
        .named(&["slot_name", "upto_lsn"])
        .returning(&[("slot_name", Oid::NAME), ("end_lsn", Oid::PG_LSN)]),
        call: |run, env, args| Box::pin(advance(run, env, args)),
    },
];

fn text(args: &[Datum], index: usize) -> &str {
    args.get(index).and_then(Datum::as_text).unwrap_or_default()
}

fn slot_at(name: &str, field: &str, position: u64) -> Datum {
    let names = ["slot_name", field].map(str::to_owned);
    Datum::Record(Record::named(
        vec![Datum::text(name), lsn(position)],
        names.into(),
    ))
}

async fn create(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    require_slot_user(&env.context)?;
    let is_true = |index: usize| matches!(args.get(index), Some(Datum::Bool(true)));
    if is_true(3) {
        return Err(SqlError::unsupported("two-phase decoding"));
    }
    let name = text(args, 0);
    let new = NewSlot {
        name,
        plugin: text(args, 1),
        database: env.catalog.database.number,
        is_temporary: is_true(2),
    };
    let slots = &run.session.locks.slots;
    let reserved = slots.reserve(new, &env.context).await?;
    let position = slots.complete(reserved, &env.context).await?;
    Ok(slot_at(name, "lsn", position))
}

async fn remove(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    require_slot_user(&env.context)?;
    let slots = &run.session.locks.slots;
    slots.remove(text(args, 0), false, &env.context).await?;
    Ok(void())
}

async fn advance(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    require_slot_user(&env.context)?;
    let wanted = match args.get(1) {
        Some(Datum::Opaque(_, bytes)) => bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)),
        _ => 0,
    };
    let (name, slots) = (text(args, 0), &run.session.locks.slots);
    let active = slots.acquire(name, env.catalog.database.number).await?;
    if wanted < active.slot.confirmed {
        let what = format!("cannot advance replication slot \"{name}\" to an earlier position");
        return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
            .hint("The minimum is its confirmed_flush_lsn."));
    }
    let mut restart = slots.current().await?;
    let position = wanted.min(restart.position());
    if position < restart.position() {
        let mut reader = WalReader::new(&*run.session.store, active.slot.restart);
        restart = match reader.anchor_before(position).await {
            Ok(anchor) => anchor,
            Err(error) => return Err(active.read_failed(error).await),
        };
    }
    Ok(slot_at(name, "end_lsn", active.confirm(position, restart).await?))
}

impl ExecutionContext {
    /// The rows of `pg_replication_slots`.
    pub(crate) async fn slot_view(&self) -> SqlResult<Vec<Row>> {
        let Some(listing) = self.session.locks.slots.listing().await? else {
            return Ok(Vec::new());
        };
        let slots = Vec::from_iter(listing.slots.iter().filter(|slot| listing.exists(slot)));
        let needed_from = slots.iter().map(|slot| slot.restart.at).collect();
        let mut holds = self.session.store.log_holds(needed_from).await.into_iter();
        let rows = slots.iter().filter_map(|slot| row(&listing, slot, holds.next()));
        Ok(rows.collect())
    }
}

fn row(listing: &Listing, slot: &Slot, hold: Option<LogHold>) -> Option<Row> {
    let (database, user) = (listing.database(slot)?, listing.user(&slot.name));
    let status = match hold {
        _ if slot.is_lost => "lost",
        Some(hold) if hold.safe_bytes == 0 => "unreserved",
        Some(hold) if hold.safe_bytes <= hold.held_bytes => "extended",
        _ => "reserved",
    };
    let restart = match slot.restart.counted {
        _ if slot.is_lost => Datum::Null,
        Some(position) => lsn(position),
        None => lsn(slot.restart.at.saturating_sub(TIMED_RESTART_MARGIN)),
    };
    let safe_bytes = hold
        .filter(|_| !slot.is_lost)
        .and_then(|hold| i64::try_from(hold.safe_bytes).ok());
    Some(vec![
        Datum::text(slot.name.as_str()),
        Datum::text(PLUGIN),
        Datum::text("logical"),
        Datum::Oid(database.oid()),
        Datum::text(database.name.as_str()),
        Datum::Bool(slot.owner.is_some()),
        Datum::Bool(user.is_some()),
        user.map_or(Datum::Null, |session| Datum::Int4(backend_pid(session))),
        // A slot keeps no versions of rows.
        Datum::Null,
        Datum::Null,
        restart,
        lsn(slot.confirmed),
        Datum::text(status),
        safe_bytes.map_or(Datum::Null, Datum::Int8),
        Datum::Bool(false),
    ])
}
