//! The functions of SQL for slots and positions, and `pg_replication_slots`.

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::error::state;
use meridian_sql_types::value::Record;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::{Listing, NewSlot, PLUGIN, Slot, current_position, require_replication};
use crate::Run;
use crate::waiting::{WaitingFunction, declare, void};

/// Every commit is durable, so there is only one position.
const fn position(name: &'static str) -> WaitingFunction {
    WaitingFunction {
        descriptor: declare(name, &[], Oid::PG_LSN),
        call: |run, _, _| Box::pin(async move { current_position(&*run.session.store).await.map(lsn) }),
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

fn require_right(env: &Env) -> SqlResult<()> {
    require_replication(&env.context, &env.context.user, "use replication slots")
}

fn lsn(position: u64) -> Datum {
    Datum::Opaque(Oid::PG_LSN, position.to_be_bytes().into())
}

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

async fn create(run: &Run, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    require_right(env)?;
    let is_true = |index: usize| matches!(args.get(index), Some(Datum::Bool(true)));
    if is_true(3) {
        return Err(SqlError::unsupported("two-phase decoding"));
    }
    let (name, position) = (text(args, 0), current_position(&*run.session.store).await?);
    let new = NewSlot {
        name,
        plugin: text(args, 1),
        database: env.catalog.database.number,
        is_temporary: is_true(2),
        position,
    };
    run.session.locks.slots.create(new, &env.context).await?;
    Ok(slot_at(name, "lsn", position))
}

async fn remove(run: &Run, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    require_right(env)?;
    let slots = &run.session.locks.slots;
    slots.remove(text(args, 0), false, &env.context).await?;
    Ok(void())
}

async fn advance(run: &Run, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    require_right(env)?;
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
    let position = wanted.min(current_position(&*run.session.store).await?);
    Ok(slot_at(name, "end_lsn", active.confirm(position).await?))
}

impl Run {
    /// The rows of `pg_replication_slots`.
    pub(crate) async fn slot_view(&self) -> SqlResult<Vec<Row>> {
        let Some(listing) = Listing::with_users(&*self.session.store).await? else {
            return Ok(Vec::new());
        };
        let slots = listing.slots.iter().filter(|slot| listing.exists(slot));
        Ok(slots.filter_map(|slot| row(&listing, slot)).collect())
    }
}

fn row(listing: &Listing, slot: &Slot) -> Option<Row> {
    let (database, user) = (listing.database(slot)?, listing.user(&slot.name));
    let (restart, status) = match slot.is_lost {
        true => (Datum::Null, "lost"),
        false => (lsn(slot.confirmed), "reserved"),
    };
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
        Datum::Null,
        Datum::Bool(false),
    ])
}
