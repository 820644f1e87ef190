//! Prints lost commits as JSON, or as a script that writes them again.

use std::io::{self, Write};

use meridian_sql::catalog::Identity;
use meridian_sql::functions::quote::literal;
use meridian_sql_types::keywords::quote_identifier;
use meridian_types::is_table_key;
use serde_json::{Value, json};

use super::Script;
use super::decode::{Change, FIRST_DATABASE, Field, Row, What};
use super::read::Commit;
use crate::output::put_bytes;
use crate::text::{escape, utc};
use crate::words::quote;

/// The commits already hold what triggers and cascades have written, in the order of the keys.
const NO_TRIGGERS: &str = "SET LOCAL session_replication_role = replica;";

pub(super) fn json(commit: &Commit, changes: &[Change]) -> Value {
    json!({
        "timestamp": commit.timestamp.to_string(),
        "time": utc(commit.timestamp),
        "status": if commit.is_lost { "lost" } else { "uncertain" },
        "changes": Vec::from_iter(changes.iter().map(change_as_json)),
    })
}

fn change_as_json(change: &Change) -> Value {
    let mut object = json!({});
    let kind = match &change.what {
        What::Key(write) => {
            put_bytes(&mut object, "key", &write.key);
            if let Some(value) = &write.value {
                put_bytes(&mut object, "value", value);
            }
            if write.value.is_some() { "put" } else { "del" }
        }
        What::Range(range) => {
            put_bytes(&mut object, "start", &range.start);
            put_bytes(&mut object, "end", &range.end);
            "delrange"
        }
        What::Row(row) => {
            let fields = row
                .fields
                .iter()
                .map(|field| (field.column.name.clone(), json!(field.value)));
            object["database"] = json!(row.database);
            object["table"] = json!(table_name(row));
            object["row"] = Value::Object(fields.collect());
            if row.is_deleted { "delete" } else { "upsert" }
        }
        What::Definition(what) => {
            object["what"] = json!(what);
            "schema"
        }
    };
    object["change"] = json!(kind);
    if let Some(why) = change.obstacle {
        object["check"] = json!(why);
    }
    object
}

/// Writes one transaction after the other.
pub(super) struct ScriptWriter {
    kind: Script,
    writes_uncertain: bool,
    /// The one to which psql is connected.
    database: String,
    /// How many transactions the script does not run.
    pub(super) commented_out: usize,
}

impl ScriptWriter {
    pub(super) fn new(kind: Script, writes_uncertain: bool) -> Self {
        Self {
            kind,
            writes_uncertain,
            database: FIRST_DATABASE.to_owned(),
            commented_out: 0,
        }
    }

    /// An obstacle to one change comments out all of them, because a transaction is atomic.
    pub(super) fn write(
        &mut self,
        out: &mut dyn Write,
        commit: &Commit,
        changes: &[Change],
    ) -> io::Result<()> {
        let changes = Vec::from_iter(
            changes
                .iter()
                .filter(|change| script_of(&change.what) == self.kind),
        );
        if changes.is_empty() {
            return Ok(());
        }
        let (comment, mut lines, end) = match self.kind {
            Script::Sql => ("--", vec![format!("BEGIN; {NO_TRIGGERS}")], "COMMIT;"),
            Script::Shell => ("#", vec!["begin".to_owned()], "commit"),
        };
        for change in &changes {
            if let What::Row(row) = &change.what
                && row.database != self.database
            {
                self.database.clone_from(&row.database);
                writeln!(out, "{}", connect(&row.database))?;
            }
            lines.push(statement(&change.what));
        }
        lines.push(end.to_owned());
        writeln!(out, "{comment} {} ({})", utc(commit.timestamp), commit.timestamp)?;
        let is_doubtful = !commit.is_lost && !self.writes_uncertain;
        let doubt = is_doubtful.then_some("it may never have been committed (see --uncertain)");
        let text = lines.join("\n");
        let Some(why) = changes.iter().find_map(|change| change.obstacle).or(doubt) else {
            return writeln!(out, "{text}");
        };
        self.commented_out += 1;
        writeln!(out, "{comment} Not run: {why}.")?;
        // Values may hold line breaks, and either kind ends a comment.
        text.split(['\n', '\r'])
            .try_for_each(|line| writeln!(out, "{comment} {line}"))
    }
}

fn script_of(what: &What) -> Script {
    match what {
        What::Key(write) if is_table_key(&write.key) => Script::Sql,
        What::Key(_) | What::Range(_) => Script::Shell,
        What::Row(_) | What::Definition(_) => Script::Sql,
    }
}

/// A URI, because psql would take a name with `=` for a connection string.
fn connect(database: &str) -> String {
    let encoded = database.bytes().map(|byte| {
        if byte.is_ascii_alphanumeric() || byte == b'_' {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02x}")
        }
    });
    format!(
        "\\connect -reuse-previous=on postgresql:///{}",
        String::from_iter(encoded)
    )
}

fn statement(what: &What) -> String {
    match what {
        What::Key(write) if is_table_key(&write.key) => format!("-- the key {}", escape(&write.key)),
        What::Key(write) => match &write.value {
            Some(value) => format!("put {} {}", quote(&write.key), quote(value)),
            None => format!("del {}", quote(&write.key)),
        },
        What::Range(range) => format!("delrange {} {}", quote(&range.start), quote(&range.end)),
        What::Row(row) if row.is_deleted => {
            let equal = list(&row.fields, " AND ", |field| {
                format!("{} = {}", name(field), value(field))
            });
            format!("DELETE FROM {} WHERE {equal};", table_name(row))
        }
        What::Row(row) => upsert(row),
        What::Definition(what) => format!("-- Repeat by hand: {}.", escape(what.as_bytes())),
    }
}

fn upsert(row: &Row) -> String {
    let given = || row.fields.iter().filter(|field| field.column.generated.is_none());
    let is_fixed = |field: &Field| field.column.identity == Some(Identity::Always);
    let overriding = if given().any(is_fixed) {
        " OVERRIDING SYSTEM VALUE"
    } else {
        ""
    };
    let key = list(row.fields.iter().filter(|field| field.is_key), ", ", name);
    let updated = given().filter(|field| !field.is_key && !is_fixed(field));
    let updates = list(updated, ", ", |field| format!("{0} = excluded.{0}", name(field)));
    let conflict = if key.is_empty() {
        String::new()
    } else if updates.is_empty() {
        format!(" ON CONFLICT ({key}) DO NOTHING")
    } else {
        format!(" ON CONFLICT ({key}) DO UPDATE SET {updates}")
    };
    format!(
        "INSERT INTO {} ({}){overriding} VALUES ({}){conflict};",
        table_name(row),
        list(given(), ", ", name),
        list(given(), ", ", value)
    )
}

fn list<'a>(
    fields: impl IntoIterator<Item = &'a Field>,
    between: &str,
    show: fn(&Field) -> String,
) -> String {
    Vec::from_iter(fields.into_iter().map(show)).join(between)
}

fn table_name(row: &Row) -> String {
    format!(
        "{}.{}",
        quote_identifier(&row.schema),
        quote_identifier(&row.table)
    )
}

fn name(field: &Field) -> String {
    quote_identifier(&field.column.name)
}

fn value(field: &Field) -> String {
    field.value.as_deref().map_or_else(|| "NULL".to_owned(), literal)
}
