//! The functions of sequences, and the privileges that they need.

use std::future::ready;

use meridian_sql_ir::catalog::Sequence;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::Privilege::{self, Insert, Select, Update, Usage};
use meridian_sql_ir::privileges::columns::may_on_any;
use meridian_sql_ir::privileges::{context_may, denied};
use meridian_sql_types::error::state;
use meridian_sql_types::value::Record;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::position::Position;
use super::record::dropped;
use crate::ExecutionContext;
use crate::waiting::{WaitingFunction, declare};

const SEQUENCE: &[Oid] = &[Oid::REGCLASS];
const DATA: &[(&str, Oid)] = &[("last_value", Oid::INT8), ("is_called", Oid::BOOL)];

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[
    WaitingFunction {
        descriptor: declare("nextval", SEQUENCE, Oid::INT8),
        call: |run, env, args| Box::pin(run.call_nextval(args, env, false)),
    },
    // `nextval` as the default of the column that owns the sequence.
    WaitingFunction {
        descriptor: declare("next identity", SEQUENCE, Oid::INT8).internal(),
        call: |run, env, args| Box::pin(run.call_nextval(args, env, true)),
    },
    WaitingFunction {
        descriptor: declare("currval", SEQUENCE, Oid::INT8),
        call: |run, env, args| Box::pin(ready(run.currval(args, env))),
    },
    WaitingFunction {
        descriptor: declare("lastval", &[], Oid::INT8),
        call: |run, env, _| Box::pin(ready(run.lastval(env))),
    },
    WaitingFunction {
        descriptor: declare("setval", &[Oid::REGCLASS, Oid::INT8], Oid::INT8),
        call: |run, env, args| Box::pin(run.call_setval(args, env)),
    },
    WaitingFunction {
        descriptor: declare("setval", &[Oid::REGCLASS, Oid::INT8, Oid::BOOL], Oid::INT8),
        call: |run, env, args| Box::pin(run.call_setval(args, env)),
    },
    WaitingFunction {
        descriptor: declare("pg_sequence_last_value", SEQUENCE, Oid::INT8),
        call: |run, env, args| Box::pin(run.last_value(args, env)),
    },
    WaitingFunction {
        descriptor: declare("pg_get_sequence_data", SEQUENCE, Oid::RECORD)
            .returning(DATA)
            .newer(),
        call: |run, env, args| Box::pin(run.sequence_data(args, env)),
    },
    // The columns of a sequence that is read as a table. The binder has checked SELECT.
    WaitingFunction {
        descriptor: declare("sequence_value", SEQUENCE, Oid::INT8).internal(),
        call: |run, env, args| Box::pin(run.read_position(args, env, |at| Datum::Int8(at.value))),
    },
    WaitingFunction {
        descriptor: declare("sequence_is_called", SEQUENCE, Oid::BOOL).internal(),
        call: |run, env, args| Box::pin(run.read_position(args, env, |at| Datum::Bool(at.is_called))),
    },
];

impl ExecutionContext {
    async fn call_nextval(&self, args: &[Datum], env: &Env, is_default: bool) -> SqlResult<Datum> {
        let sequence = argument(args, env)?;
        if !(is_default && (fills_identity(sequence, env) || is_covered_by_insert(sequence, env))) {
            require_either(sequence, Usage, Update, env)?;
        }
        self.require_writable("nextval", sequence, env)?;
        let value = self.nextval(sequence, &env.context).await?;
        let mut seen = self.session.sequence_state.lock();
        seen.last = Some(sequence.oid);
        seen.current.insert(sequence.oid, value);
        Ok(Datum::Int8(value))
    }

    async fn call_setval(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        let sequence = argument(args, env)?;
        require_either(sequence, Update, Update, env)?;
        self.require_writable("setval", sequence, env)?;
        let Sequence { name, min, max, .. } = sequence;
        let value = args.get(1).and_then(Datum::as_int).unwrap_or(sequence.start);
        if !(*min..=*max).contains(&value) {
            let what =
                format!("setval: value {value} is out of bounds for sequence \"{name}\" ({min}..{max})");
            return Err(SqlError::out_of_range(what));
        }
        let is_called = args.get(2).and_then(Datum::as_bool).unwrap_or(true);
        self.setval(sequence, Position { value, is_called }, &env.context)
            .await?;
        if is_called {
            self.session
                .sequence_state
                .lock()
                .current
                .insert(sequence.oid, value);
        }
        Ok(Datum::Int8(value))
    }

    fn currval(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        let sequence = argument(args, env)?;
        require_either(sequence, Usage, Select, env)?;
        let current = self
            .session
            .sequence_state
            .lock()
            .current
            .get(&sequence.oid)
            .copied();
        current
            .map(Datum::Int8)
            .ok_or_else(|| undefined(&format!("currval of sequence \"{}\"", sequence.name)))
    }

    fn lastval(&self, env: &Env) -> SqlResult<Datum> {
        let seen = self.session.sequence_state.lock();
        let last = seen
            .last
            .and_then(|oid| Some((env.catalog.sequence(oid)?, *seen.current.get(&oid)?)));
        let (sequence, value) = last.ok_or_else(|| undefined("lastval"))?;
        if !is_covered_by_insert(sequence, env) {
            require_either(sequence, Usage, Select, env)?;
        }
        Ok(Datum::Int8(value))
    }

    async fn read_position(
        &self,
        args: &[Datum],
        env: &Env,
        field: fn(Position) -> Datum,
    ) -> SqlResult<Datum> {
        let sequence = argument(args, env)?;
        self.sequence_position(sequence)
            .await?
            .map(field)
            .ok_or_else(|| dropped(sequence))
    }

    async fn last_value(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        let sequence = argument(args, env)?;
        require_either(sequence, Usage, Select, env)?;
        self.listed_last_value(sequence.oid, env).await
    }

    /// `pg_dump` asks this of all sequences, so one that the user may not read gives NULLs.
    async fn sequence_data(&self, args: &[Datum], env: &Env) -> SqlResult<Datum> {
        let is_readable = |sequence: &&Sequence| {
            may(sequence.oid, Select, env) && !env.catalog.is_of_other_session(sequence.schema, &env.context)
        };
        let position = match argument(args, env).ok().filter(is_readable) {
            Some(sequence) => self.sequence_position(sequence).await?,
            None => None,
        };
        let values = match position {
            Some(at) => vec![Datum::Int8(at.value), Datum::Bool(at.is_called)],
            None => vec![Datum::Null, Datum::Null],
        };
        let names = DATA.iter().map(|(name, _)| (*name).to_owned()).collect();
        Ok(Datum::Record(Record::named(values, names)))
    }

    /// The last value of a sequence; NULL if there is none, or if the user may not see it.
    pub(crate) async fn listed_last_value(&self, oid: Oid, env: &Env) -> SqlResult<Datum> {
        let position = match env.catalog.sequence(oid) {
            Some(sequence) if may(oid, Usage, env) || may(oid, Select, env) => {
                self.sequence_position(sequence).await?
            }
            _ => None,
        };
        Ok(position
            .filter(|at| at.is_called)
            .map_or(Datum::Null, |at| Datum::Int8(at.value)))
    }

    fn require_writable(&self, function: &str, sequence: &Sequence, env: &Env) -> SqlResult<()> {
        if env.catalog.is_of_other_session(sequence.schema, &env.context) {
            let what = "cannot access temporary tables of other sessions";
            return Err(SqlError::no_feature(what));
        }
        if self.is_read_only && !env.catalog.is_temporary_schema(sequence.schema) {
            return Err(SqlError::read_only(format!("{function}()")));
        }
        Ok(())
    }
}

/// The sequence that the first argument names.
fn argument<'a>(args: &[Datum], env: &'a Env) -> SqlResult<&'a Sequence> {
    let Some(Datum::Oid(oid)) = args.first() else {
        return Err(SqlError::internal("a sequence is named by its identifier"));
    };
    let object = env.catalog.object(*oid);
    object.and_then(|object| object.as_sequence()).ok_or_else(|| {
        let name = object.map_or_else(|| oid.to_string(), |object| object.name().to_owned());
        SqlError::wrong_kind(name, "a sequence")
    })
}

fn undefined(what: &str) -> SqlError {
    SqlError::new(
        state::OBJECT_NOT_IN_PREREQUISITE_STATE,
        format!("{what} is not yet defined in this session"),
    )
}

fn may(object: Oid, privilege: Privilege, env: &Env) -> bool {
    context_may(&env.context, &env.catalog, object, privilege)
}

fn require_either(sequence: &Sequence, first: Privilege, second: Privilege, env: &Env) -> SqlResult<()> {
    match env.catalog.object(sequence.oid) {
        Some(object) if !may(sequence.oid, first, env) && !may(sequence.oid, second, env) => {
            Err(denied(&env.context, object, first))
        }
        _ => Ok(()),
    }
}

/// Whether the sequence is that of an identity column. The binder has checked that the column may
/// be written, which through a view is up to the privileges of its owner.
fn fills_identity(sequence: &Sequence, env: &Env) -> bool {
    sequence.owned_by.is_some_and(|(table, id)| {
        let column = env.catalog.table(table).and_then(|table| table.column(id));
        column.is_some_and(|column| column.identity.is_some())
    })
}

/// Whether the sequence needs no USAGE, and the user may insert into its table.
fn is_covered_by_insert(sequence: &Sequence, env: &Env) -> bool {
    !sequence.needs_usage
        && sequence
            .owned_by
            .and_then(|(table, _)| env.catalog.object(table))
            .is_some_and(|table| may_on_any(&env.context.roles, &env.context.user, table, Insert))
}
