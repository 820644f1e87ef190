//! The options of sequences.

use meridian_sql_ir::catalog::{Column, PG_CATALOG, Sequence};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::{Privilege, Protected};
use meridian_sql_ir::system::{Needs, Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::arguments::{oid_at, text_at, text_or_null};
use crate::declare::relation;
use crate::keys;
use crate::names;
use crate::roles::shown_owner;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_sequence = 2224, keys = &[keys::oid("seqrelid")];
        |env, scope| for sequence in all(env, scope);
        seqrelid: oid = sequence.oid,
        seqtypid: oid = sequence.ty.oid,
        seqstart: int8 = sequence.start,
        seqincrement: int8 = sequence.increment,
        seqmax: int8 = sequence.max,
        seqmin: int8 = sequence.min,
        seqcache: int8 = sequence.cache,
        seqcycle: bool = sequence.cycles,
    },
    relation! {
        PG_CATALOG.pg_sequences = 12048, needs = Needs::LastValues,
            keys = &[keys::name("sequencename")];
        |env, scope| for sequence in
            all(env, scope).filter(|it| !env.catalog.is_of_other_session(it.schema, &env.context));
        schemaname: name = env.catalog.schema_name(sequence.schema),
        sequencename: name = &sequence.name,
        sequenceowner: name = shown_owner(env, &sequence.owner),
        data_type: regtype = sequence.ty.oid,
        start_value: int8 = sequence.start,
        min_value: int8 = sequence.min,
        max_value: int8 = sequence.max,
        increment_by: int8 = sequence.increment,
        cycle: bool = sequence.cycles,
        cache_size: int8 = sequence.cache,
        last_value: int8 = Datum::Oid(sequence.oid),
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog(
        "pg_get_serial_sequence",
        &[Oid::TEXT, Oid::TEXT],
        Oid::TEXT,
        serial_sequence,
    ),
    Descriptor::catalog("pg_sequence_parameters", &[Oid::OID], Oid::RECORD, parameters).returning(&[
        ("start_value", Oid::INT8),
        ("minimum_value", Oid::INT8),
        ("maximum_value", Oid::INT8),
        ("increment", Oid::INT8),
        ("cycle_option", Oid::BOOL),
        ("cache_size", Oid::INT8),
        ("data_type", Oid::OID),
    ]),
];

pub(super) fn all<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = &'a Sequence> {
    scope
        .objects(&env.catalog)
        .filter_map(|object| object.as_sequence())
}

/// The relations that a stored default names by their OIDs, found without binding it.
pub fn named_relations(text: &str) -> impl Iterator<Item = Oid> {
    let pieces = text.split('\'');
    pieces.clone().zip(pieces.skip(1)).filter_map(|(literal, after)| {
        let oid = Oid(literal.parse().ok()?);
        after.to_ascii_lowercase().contains("regclass").then_some(oid)
    })
}

/// Whether an identity column takes its values from this sequence.
pub fn is_identity_of(sequence: &Sequence, column: &Column) -> bool {
    column.identity.is_some()
        && column
            .default
            .as_ref()
            .is_some_and(|text| named_relations(text).any(|oid| oid == sequence.oid))
}

fn serial_sequence(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some(object) = env.catalog.object(names::relation_of(env, args.first())?) else {
        return Ok(Datum::Null);
    };
    let column = (object.oid(), names::column(object, text_at(args, 1))?.id);
    let found = env
        .catalog
        .sequences_of(column.0)
        .find(|sequence| sequence.owned_by == Some(column));
    Ok(text_or_null(
        found.map(|found| names::qualified(env, found.schema, &found.name)),
    ))
}

fn parameters(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let oid = oid_at(args, 0);
    let found = env
        .catalog
        .object(oid)
        .and_then(|object| Some((Protected::object(object), object.as_sequence()?)));
    let (protected, found) =
        found.ok_or_else(|| SqlError::wrong_object(format!("{oid} is not the OID of a sequence")))?;
    if protected.held(&env.context.roles, &env.context.user).0.is_empty() {
        return Err(protected.denied(&env.context, Privilege::Usage));
    }
    let numbers = [found.start, found.min, found.max, found.increment].map(Datum::Int8);
    Ok(Datum::Record(
        numbers
            .into_iter()
            .chain([
                Datum::Bool(found.cycles),
                Datum::Int8(found.cache),
                Datum::Oid(found.ty.oid),
            ])
            .collect(),
    ))
}
