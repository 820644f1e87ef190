//! Storage parameters. Most tune what Meridian does not have, so they are only validated, and kept
//! for the catalog and for dumps.

use meridian_sql_ir::catalog::{Index, InvertedMethod, StorageParameters};
use meridian_sql_parser::ast::{Parameter, Value};
use meridian_sql_types::settings::boolean;
use meridian_sql_types::{SqlError, SqlResult};

use crate::region::REGION;

/// What has parameters.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Subject {
    Table,
    Toast,
    Column,
    Btree,
    Hash,
    Inverted(InvertedMethod),
    /// An operator class of GiST that has signatures.
    Signatures,
}

/// The values that a parameter can have.
enum Domain {
    Boolean,
    BooleanOrAuto,
    Integer(i32, i32),
    Real(f64, f64),
    /// Only the cluster knows them.
    Regions,
}

impl Subject {
    pub(super) fn of(index: &Index) -> Self {
        match index.inverted {
            Some(method) => Self::Inverted(method),
            None if index.is_hash => Self::Hash,
            None => Self::Btree,
        }
    }

    fn domain(self, name: &str) -> Option<Domain> {
        use InvertedMethod::{Brin, Gin, Gist, Hnsw, Ivfflat, Spgist};
        Some(match (self, name) {
            (Self::Inverted(Gist | Spgist), "fillfactor") => Domain::Integer(10, 100),
            (Self::Inverted(Gist), "buffering") => Domain::BooleanOrAuto,
            (Self::Inverted(Gin), "fastupdate") | (Self::Inverted(Brin), "autosummarize") => Domain::Boolean,
            (Self::Inverted(Gin), "gin_pending_list_limit") => Domain::Integer(64, i32::MAX),
            (Self::Inverted(Brin), "pages_per_range") => Domain::Integer(1, 131_072),
            (Self::Inverted(Hnsw), "m") => Domain::Integer(2, 100),
            (Self::Inverted(Hnsw), "ef_construction") => Domain::Integer(4, 1_000),
            (Self::Inverted(Ivfflat), "lists") => Domain::Integer(1, 32_768),
            (Self::Signatures, "siglen") => Domain::Integer(1, 2_024),
            (Self::Table | Self::Btree | Self::Hash, "fillfactor") => Domain::Integer(10, 100),
            (Self::Btree, "deduplicate_items") | (Self::Table, "user_catalog_table") => Domain::Boolean,
            (Self::Btree, "vacuum_cleanup_index_scale_factor") => Domain::Real(0.0, 1e10),
            (Self::Column, "n_distinct" | "n_distinct_inherited") => Domain::Real(-1.0, f64::MAX),
            (Self::Table, REGION) => Domain::Regions,
            (Self::Table, "toast_tuple_target") => Domain::Integer(128, 8_160),
            (Self::Table, "parallel_workers") => Domain::Integer(0, 1_024),
            (Self::Table, "autovacuum_analyze_threshold") => Domain::Integer(0, i32::MAX),
            (Self::Table, "autovacuum_analyze_scale_factor") => Domain::Real(0.0, 100.0),
            (Self::Table | Self::Toast, "vacuum_truncate") => Domain::Boolean,
            (Self::Table | Self::Toast, "vacuum_index_cleanup") => Domain::BooleanOrAuto,
            (Self::Table | Self::Toast, "log_autovacuum_min_duration") => Domain::Integer(-1, i32::MAX),
            (Self::Table | Self::Toast, _) => match name.strip_prefix("autovacuum_")? {
                "enabled" => Domain::Boolean,
                "vacuum_threshold" => Domain::Integer(0, i32::MAX),
                "vacuum_insert_threshold" => Domain::Integer(-1, i32::MAX),
                "vacuum_cost_limit" => Domain::Integer(1, 10_000),
                "vacuum_cost_delay" | "vacuum_scale_factor" | "vacuum_insert_scale_factor" => {
                    Domain::Real(0.0, 100.0)
                }
                "freeze_min_age" | "multixact_freeze_min_age" => Domain::Integer(0, 1_000_000_000),
                "freeze_table_age" | "multixact_freeze_table_age" => Domain::Integer(0, 2_000_000_000),
                "freeze_max_age" => Domain::Integer(100_000, 2_000_000_000),
                "multixact_freeze_max_age" => Domain::Integer(10_000, 2_000_000_000),
                _ => return None,
            },
            _ => return None,
        })
    }
}

impl Domain {
    fn check(&self, name: &str, value: &str) -> SqlResult<()> {
        let malformed = |kind: &str| {
            SqlError::invalid_value(format!("invalid value for {kind} option \"{name}\": {value}"))
        };
        let number = |kind: &str| value.trim().parse::<f64>().map_err(|_| malformed(kind));
        let (number, min, max) = match *self {
            Self::Regions => return Ok(()),
            Self::BooleanOrAuto if value.eq_ignore_ascii_case("auto") => return Ok(()),
            Self::BooleanOrAuto => return boolean(value).map(drop).ok_or_else(|| malformed("enum")),
            Self::Boolean => return boolean(value).map(drop).ok_or_else(|| malformed("boolean")),
            Self::Integer(min, max) => (number("integer")?.round_ties_even(), min.into(), max.into()),
            Self::Real(min, max) => (number("floating point")?, min, max),
        };
        if (min..=max).contains(&number) {
            return Ok(());
        }
        Err(
            SqlError::invalid_value(format!("value {value} out of bounds for option \"{name}\""))
                .detail(format!("Valid values are between \"{min}\" and \"{max}\".")),
        )
    }
}

/// WITH (…) and SET (…).
pub(super) fn set(stored: &mut StorageParameters, subject: Subject, given: &[Parameter]) -> SqlResult<()> {
    let mut new = StorageParameters::new();
    for Parameter {
        namespace,
        name,
        value,
    } in given
    {
        let key = qualified(namespace.as_deref(), &name.value);
        let (subject, name) = match namespace.as_deref() {
            None => (subject, &name.value),
            Some("toast") if subject == Subject::Table => (Subject::Toast, &name.value),
            Some("meridian") => (subject, &key),
            Some(other) => {
                return Err(SqlError::invalid_value(format!(
                    "unrecognized parameter namespace \"{other}\""
                )));
            }
        };
        let domain = subject
            .domain(name)
            .ok_or_else(|| SqlError::invalid_value(format!("unrecognized parameter \"{name}\"")))?;
        let value = value.as_ref().map_or_else(|| "true".to_owned(), Value::text);
        domain.check(name, &value)?;
        if new.iter().any(|(known, _)| *known == key) {
            return Err(SqlError::invalid_value(format!(
                "parameter \"{name}\" specified more than once"
            )));
        }
        stored.retain(|(known, _)| *known != key);
        new.push((key, value));
    }
    stored.append(&mut new);
    Ok(())
}

/// RESET (…). As in PostgreSQL, an unknown name is no error.
pub(crate) fn reset(stored: &mut StorageParameters, given: &[Parameter]) -> SqlResult<()> {
    for Parameter {
        namespace,
        name,
        value,
    } in given
    {
        if value.is_some() {
            return Err(SqlError::syntax("RESET must not include values for parameters"));
        }
        let key = qualified(namespace.as_deref(), &name.value);
        stored.retain(|(known, _)| *known != key);
    }
    Ok(())
}

fn qualified(namespace: Option<&str>, name: &str) -> String {
    namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}.{name}"))
}
