//! The settings that limit what a transaction writes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use meridian_sql_ir::catalog::Table;
use meridian_sql_types::encoding::key::MAX_KEY_BYTES;
use meridian_sql_types::encoding::row::large::Cell;
use meridian_sql_types::{Context, SqlError, SqlResult};
use meridian_types::limits::MAX_VALUE_BYTES;

use crate::Entry;

const DSQL_VALUE_BYTES: usize = 1 << 20;
const DSQL_ROW_BYTES: usize = 2 << 20;

/// How many rows a transaction has changed, and how many bytes it has written for them.
#[derive(Default)]
pub struct Written {
    rows: AtomicU64,
    bytes: AtomicU64,
}

impl Written {
    pub(crate) fn add_rows(&self, rows: usize) {
        self.rows.fetch_add(rows as u64, Relaxed);
    }

    pub(crate) fn add_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// What a savepoint keeps for [`Self::return_to`].
    pub fn mark(&self) -> [u64; 2] {
        [self.rows.load(Relaxed), self.bytes.load(Relaxed)]
    }

    /// Forgets writes that were undone.
    pub fn return_to(&self, [rows, bytes]: [u64; 2]) {
        self.rows.store(rows, Relaxed);
        self.bytes.store(bytes, Relaxed);
    }

    /// Fails if it is more than the session allows.
    pub(crate) fn check(&self, context: &Context) -> SqlResult<()> {
        let [rows, bytes] = self.mark();
        for (name, amount, unit) in [
            ("meridian.max_transaction_rows", rows, 1),
            ("meridian.max_transaction_size", bytes, 1 << 10),
        ] {
            if u64::try_from(context.settings.integer(name)).is_ok_and(|limit| amount > limit * unit) {
                let limit = context.settings.show(name)?;
                let what = format!("the transaction writes more than {name} ({limit})");
                return Err(SqlError::over_limit(what).hint(format!(
                    "Change the rows in several transactions, or SET {name} = -1."
                )));
            }
        }
        Ok(())
    }
}

/// Refuses the values of a row if they are larger than the session allows.
pub(crate) fn check_values(table: &Table, cells: &[Cell<'_>], context: &Context) -> SqlResult<()> {
    const SETTING: &str = "meridian.max_value_size";
    let lengths = cells
        .iter()
        .filter_map(|cell| Some((cell.content()?.len(), cell.column)));
    let Some((longest, id)) = lengths.clone().max() else {
        return Ok(());
    };
    let name = table.column(id).map_or("", |column| &column.name);
    let value = format!(
        "a value of {longest} bytes in column \"{name}\" of table \"{}\"",
        table.name
    );
    if context.settings.text("meridian.limits") == "dsql" {
        let lifted =
            |what| SqlError::over_limit(what).hint("SET meridian.limits = 'default' lifts its limits.");
        if longest > DSQL_VALUE_BYTES {
            return Err(lifted(format!("{value} exceeds 1 MiB, the limit of Aurora DSQL")));
        }
        if lengths.map(|(length, _)| length).sum::<usize>() > DSQL_ROW_BYTES {
            let what = format!(
                "a row of table \"{}\" exceeds 2 MiB, the limit of Aurora DSQL",
                table.name
            );
            return Err(lifted(what));
        }
    }
    if longest as u64 <= context.settings.integer(SETTING).unsigned_abs() << 10 {
        return Ok(());
    }
    let limit = context.settings.show(SETTING)?;
    Err(
        SqlError::over_limit(format!("{value} exceeds {SETTING} ({limit})")).hint(format!(
            "Store it in parts, one in each row. {SETTING} can be raised up to 256MB."
        )),
    )
}

/// Refuses an entry of an index that the store would not take. Rows have lost their large values.
pub fn check_entry(table: &Table, entry: &Entry) -> SqlResult<()> {
    let (excess, hint) = match (entry.key.len(), entry.value.len()) {
        // Such a key has been cut, so its size is unknown.
        (key, _) if key > MAX_KEY_BYTES => (
            format!("exceeds maximum {MAX_KEY_BYTES}"),
            "For lookups by =, create the index USING hash. Otherwise index md5(value), or a prefix.",
        ),
        (_, value) if value > MAX_VALUE_BYTES => (
            format!("{value} exceeds maximum {MAX_VALUE_BYTES}"),
            "Leave long columns out of INCLUDE.",
        ),
        _ => return Ok(()),
    };
    let index = table.indexes.get(entry.index).map_or("", |index| &index.name);
    Err(SqlError::over_limit(format!("index row size {excess} for index \"{index}\"")).hint(hint))
}
