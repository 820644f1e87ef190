//! Which casts exist.

use super::CastContext::{self, Assignment, Explicit, Implicit};
use crate::Oid;
use crate::types::Category;

/// `real[]`
const REALS: Oid = Oid(1_021);

/// The context of the cast from `from` to `to`; `None` if there is none. As pg_cast, with the I/O
/// conversion casts from and to text that every type has.
pub fn context(from: Oid, to: Oid) -> Option<CastContext> {
    if from == to || from == Oid::UNKNOWN {
        return Some(Implicit);
    }
    if from.is_row() && to.is_row() {
        return (from == Oid::RECORD || to == Oid::RECORD).then_some(Implicit);
    }
    if let Some(listed) = listed(from, to) {
        return Some(listed);
    }
    if let (Some(from), Some(to_element)) = (from.element(), to.element())
        && !matches!(to, Oid::INT2VECTOR | Oid::OIDVECTOR)
        && let Some(elements) = context(from, to_element)
    {
        return Some(elements);
    }
    // Earlier versions took paths as texts, and their stored definitions still do.
    if matches!((from, to), (Oid::TEXT | Oid::VARCHAR, Oid::JSONPATH)) {
        return Some(Implicit);
    }
    // "char" is an internal type in PostgreSQL 15, which has no such casts.
    let is_string = |ty: Oid| ty.category() == Category::String && ty != Oid::CHAR;
    if is_string(to) {
        Some(Assignment)
    } else if is_string(from) && to.category() != Category::Pseudo {
        Some(Explicit)
    } else {
        None
    }
}

/// Whether a cast is immutable, as one in an index expression must be.
pub fn is_immutable(from: Oid, to: Oid) -> bool {
    if from == to {
        return true;
    }
    if let (Some(from), Some(to)) = (from.element(), to.element()) {
        return is_immutable(from, to);
    }
    if from == Oid::MONEY || to == Oid::MONEY || to == Oid::XML {
        return false;
    }
    if listed(from, to).is_some() {
        let uses_time_zone = from == Oid::TIMESTAMPTZ || matches!(to, Oid::TIMESTAMPTZ | Oid::TIMETZ);
        return !(uses_time_zone || from.is_text() && to == Oid::REGCLASS);
    }
    // The others are I/O conversion casts.
    let has_stable_text = |ty: Oid| {
        ty.built_in().is_none()
            || ty.subtype().is_some()
            || ty.is_oid() && ty != Oid::OID
            || matches!(
                ty,
                Oid::DATE | Oid::TIMESTAMP | Oid::TIMESTAMPTZ | Oid::INTERVAL | Oid::RECORD | Oid::ACLITEM
            )
    };
    !(has_stable_text(from) || has_stable_text(to) || matches!(to, Oid::TIME | Oid::TIMETZ))
}

/// The rows of pg_cast for the types that the engine knows.
pub fn listed(from: Oid, to: Oid) -> Option<CastContext> {
    let is_number = |oid| matches!(oid, Oid::INT2 | Oid::INT4 | Oid::INT8);
    let is_exact_or_float = |oid| matches!(oid, Oid::FLOAT4 | Oid::FLOAT8 | Oid::NUMERIC);
    let is_name_of_object = |oid: Oid| oid.is_oid() && oid != Oid::OID;
    let is_vector_element = |oid| oid == Oid::INT4 || is_exact_or_float(oid);
    Some(match (from, to) {
        (Oid::BOOL, Oid::INT4) | (Oid::INT4, Oid::BOOL) => Explicit,
        (Oid::CHAR, Oid::INT4) | (Oid::INT4, Oid::CHAR) => Explicit,
        (Oid::CHAR | Oid::NAME, Oid::TEXT) => Implicit,

        (Oid::INT2, Oid::INT4 | Oid::INT8) | (Oid::INT4, Oid::INT8) => Implicit,
        (from, to) if is_number(from) && is_number(to) => Assignment,
        (from, to) if is_number(from) && (is_exact_or_float(to) || to.is_oid()) => Implicit,
        (from, to) if is_exact_or_float(from) && is_number(to) => Assignment,
        (Oid::FLOAT4, Oid::FLOAT8) | (Oid::NUMERIC, Oid::FLOAT4 | Oid::FLOAT8) => Implicit,
        (from, to) if is_exact_or_float(from) && is_exact_or_float(to) => Assignment,

        (from, Oid::INT4 | Oid::INT8) if from.is_oid() => Assignment,
        (Oid::XID8, Oid::XID) => Explicit,
        (Oid::OID, to) if to.is_oid() => Implicit,
        (from, Oid::OID) if is_name_of_object(from) => Implicit,
        (Oid::REGPROC, Oid::REGPROCEDURE) | (Oid::REGPROCEDURE, Oid::REGPROC) => Implicit,
        (Oid::REGOPER, Oid::REGOPERATOR) | (Oid::REGOPERATOR, Oid::REGOPER) => Implicit,

        (Oid::TEXT | Oid::VARCHAR, Oid::REGCLASS) => Implicit,
        (Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR, Oid::NAME) => Implicit,
        (Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR, Oid::CHAR) => Assignment,
        (Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR, Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR) => Implicit,
        (Oid::PG_NODE_TREE, Oid::TEXT) => Implicit,
        (Oid::CITEXT, Oid::TEXT | Oid::VARCHAR) => Implicit,

        (Oid::DATE, Oid::TIMESTAMP | Oid::TIMESTAMPTZ) => Implicit,
        (Oid::TIMESTAMP, Oid::TIMESTAMPTZ) => Implicit,
        (Oid::TIME, Oid::INTERVAL | Oid::TIMETZ) => Implicit,
        (Oid::TIMESTAMP, Oid::DATE | Oid::TIME) => Assignment,
        (Oid::TIMESTAMPTZ, Oid::DATE | Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP) => Assignment,
        (Oid::INTERVAL | Oid::TIMETZ, Oid::TIME) => Assignment,

        (Oid::BIT, Oid::VARBIT) | (Oid::VARBIT, Oid::BIT) => Implicit,
        (Oid::BIT, Oid::INT4 | Oid::INT8) | (Oid::INT4 | Oid::INT8, Oid::BIT) => Explicit,
        (Oid::HSTORE, Oid::JSON | Oid::JSONB) | (Oid(1_009), Oid::HSTORE) => Explicit,

        (Oid::INT4 | Oid::INT8 | Oid::NUMERIC, Oid::MONEY) | (Oid::MONEY, Oid::NUMERIC) => Assignment,

        (Oid::POINT, Oid::BOX) | (Oid::PATH | Oid::BOX, Oid::POLYGON) | (Oid::POLYGON, Oid::PATH) => {
            Assignment
        }
        (Oid::LSEG | Oid::BOX | Oid::POLYGON | Oid::CIRCLE, Oid::POINT) => Explicit,
        (Oid::BOX, Oid::LSEG | Oid::CIRCLE) | (Oid::POLYGON, Oid::BOX | Oid::CIRCLE) => Explicit,
        (Oid::CIRCLE, Oid::BOX | Oid::POLYGON) => Explicit,

        (Oid::VECTOR, Oid::HALFVEC | Oid::SPARSEVEC | REALS) | (Oid::HALFVEC, Oid::SPARSEVEC) => Implicit,
        (Oid::HALFVEC, Oid::VECTOR | REALS) | (Oid::SPARSEVEC, Oid::VECTOR | Oid::HALFVEC) => Assignment,
        (from, to) if to.is_vector() && from.element().is_some_and(is_vector_element) => Assignment,

        (Oid::CIDR, Oid::INET) => Implicit,
        (Oid::INET, Oid::CIDR) => Assignment,
        (Oid::MACADDR, Oid::MACADDR8) | (Oid::MACADDR8, Oid::MACADDR) => Implicit,

        (Oid::XML, Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR) => Assignment,
        (Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR, Oid::XML) => Explicit,

        (Oid::JSON, Oid::JSONB) | (Oid::JSONB, Oid::JSON) => Assignment,
        (Oid::JSONB, Oid::BOOL) => Explicit,
        (Oid::JSONB, to) if is_number(to) || is_exact_or_float(to) => Explicit,
        (from, to) if to.range() == Some(from) => Explicit,
        _ => return None,
    })
}
