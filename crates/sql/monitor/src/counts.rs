//! PostgreSQL's cumulative statistics, for the whole cluster. Everyone may read them.
//!
//! What counts pages, dead rows or standbys is 0. Monitors drop a whole row for one NULL.

pub(super) mod databases;
pub(crate) mod functions;
pub(super) mod relations;
pub(super) mod server;

use meridian_sql_types::Datum;

fn time(micros: Option<i64>) -> Datum {
    micros.map_or(Datum::Null, Datum::TimestampTz)
}

fn milliseconds(micros: u64) -> Datum {
    Datum::Float8(micros as f64 / 1_000.0)
}
