//! Parses the commands of a replication connection. As in PostgreSQL, they have a grammar of their
//! own, whose keywords are upper case.

use meridian_sql_types::error::state;
use meridian_sql_types::settings::boolean;
use meridian_sql_types::{SqlError, SqlResult};

const COMMANDS: &[&str] = &[
    "ALTER_REPLICATION_SLOT",
    "BASE_BACKUP",
    "CREATE_REPLICATION_SLOT",
    "DROP_REPLICATION_SLOT",
    "IDENTIFY_SYSTEM",
    "READ_REPLICATION_SLOT",
    "START_REPLICATION",
    "TIMELINE_HISTORY",
    "UPLOAD_MANIFEST",
];
/// No budget counts what is parsed here.
const MAX_BYTES: usize = 64 << 10;

/// Names, each perhaps with a value.
pub type Options = Vec<(String, Option<String>)>;

/// A command of a replication connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    /// `IDENTIFY_SYSTEM`
    IdentifySystem,
    /// `CREATE_REPLICATION_SLOT`
    CreateSlot {
        /// The name of the slot.
        name: String,
        /// Whether the slot ends with its session.
        is_temporary: bool,
        /// The name of the output plugin.
        plugin: String,
        /// What becomes of the slot's snapshot.
        snapshot: Snapshot,
    },
    /// `DROP_REPLICATION_SLOT`
    DropSlot {
        /// The name of the slot.
        name: String,
        /// Whether to wait until no session uses the slot.
        waits: bool,
    },
    /// `START_REPLICATION`
    Start {
        /// The name of the slot.
        name: String,
        /// The LSN from which the client wants the commits.
        from: u64,
        /// The options of the output plugin.
        options: Options,
    },
}

/// What becomes of the snapshot after which a new slot begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Snapshot {
    /// Other sessions may import the snapshot.
    Export,
    /// The session's transaction reads the snapshot.
    Use,
    /// Nobody reads the snapshot.
    Nothing,
}

/// Whether a text is such a command, and not SQL.
pub fn is_command(text: &str) -> bool {
    COMMANDS.contains(&Parser(text).word())
}

/// Parses a text that [`is_command`].
pub fn parse(text: &str) -> SqlResult<Command> {
    if text.len() > MAX_BYTES {
        let what = format!("a replication command can have at most {MAX_BYTES} bytes");
        return Err(SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what));
    }
    let mut parser = Parser(text);
    let command = match parser.word() {
        "IDENTIFY_SYSTEM" => Command::IdentifySystem,
        "CREATE_REPLICATION_SLOT" => parser.create()?,
        "DROP_REPLICATION_SLOT" => Command::DropSlot {
            name: parser.name()?,
            waits: parser.keyword("WAIT"),
        },
        "START_REPLICATION" => parser.start()?,
        other => return Err(SqlError::unsupported(other)),
    };
    parser.sign(';');
    parser.end().map(|()| command)
}

/// Reads identifiers that are separated by commas.
pub(super) fn names(text: &str) -> SqlResult<Vec<String>> {
    let mut parser = Parser(text);
    let mut names = vec![parser.name()?];
    while parser.sign(',') {
        names.push(parser.name()?);
    }
    parser.end().map(|()| names)
}

/// The value of a boolean option. Without one, it is true.
pub(super) fn is_on(name: &str, value: Option<&str>) -> SqlResult<bool> {
    let invalid = || SqlError::new(state::SYNTAX_ERROR, format!("{name} requires a Boolean value"));
    value.map_or(Some(true), boolean).ok_or_else(invalid)
}

fn physical() -> SqlError {
    SqlError::unsupported("physical replication").hint("Use a publication and a logical slot.")
}

fn snapshot_of(options: &Options) -> SqlResult<Snapshot> {
    let mut snapshot = Snapshot::Export;
    for (name, value) in options {
        match (name.as_str(), value.as_deref()) {
            ("snapshot", Some("export")) => snapshot = Snapshot::Export,
            ("snapshot", Some("use")) => snapshot = Snapshot::Use,
            ("snapshot", Some("nothing")) => snapshot = Snapshot::Nothing,
            ("snapshot", _) => {
                let what = "the option snapshot must be 'export', 'use' or 'nothing'";
                return Err(SqlError::new(state::INVALID_PARAMETER_VALUE, what));
            }
            ("two_phase" | "failover", value) if !is_on(name, value)? => {}
            _ => return Err(SqlError::unsupported(format!("the slot option {name}"))),
        }
    }
    Ok(snapshot)
}

/// The rest of a text.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn error(&self) -> SqlError {
        let what = match self.0.split_whitespace().next() {
            Some(next) => format!("syntax error at or near \"{next}\""),
            None => "syntax error at end of input".to_owned(),
        };
        SqlError::new(state::SYNTAX_ERROR, what)
    }

    fn end(&self) -> SqlResult<()> {
        match self.0.trim_start() {
            "" => Ok(()),
            _ => Err(self.error()),
        }
    }

    /// Takes a keyword, a number or an identifier without quotes. Empty if none follows.
    fn word(&mut self) -> &'a str {
        let text = self.0.trim_start();
        let is_end = |next: char| next.is_ascii() && !next.is_ascii_alphanumeric() && !"_$".contains(next);
        let (word, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
        self.0 = rest;
        word
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let mut ahead = Parser(self.0);
        let is_next = ahead.word() == keyword;
        if is_next {
            self.0 = ahead.0;
        }
        is_next
    }

    fn sign(&mut self, sign: char) -> bool {
        let rest = self.0.trim_start().strip_prefix(sign);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    /// Takes a text in these quotes, within which they are doubled.
    fn quoted(&mut self, quote: char) -> SqlResult<Option<String>> {
        if !self.sign(quote) {
            return Ok(None);
        }
        let mut text = String::new();
        loop {
            let (part, rest) = self.0.split_once(quote).ok_or_else(|| self.error())?;
            text.push_str(part);
            self.0 = rest;
            match rest.strip_prefix(quote) {
                Some(rest) => self.0 = rest,
                None => return Ok(Some(text)),
            }
            text.push(quote);
        }
    }

    fn name(&mut self) -> SqlResult<String> {
        if let Some(name) = self.quoted('"')? {
            return Ok(name);
        }
        match self.word() {
            "" => Err(self.error()),
            word => Ok(word.to_ascii_lowercase()),
        }
    }

    /// Takes `(name 'value', …)`, if that follows.
    fn options(&mut self) -> SqlResult<Options> {
        let mut options = Options::new();
        let mut has_more = self.sign('(');
        while has_more {
            let name = self.name()?;
            if options.iter().any(|(known, _)| *known == name) {
                return Err(SqlError::new(
                    state::SYNTAX_ERROR,
                    "conflicting or redundant options",
                ));
            }
            let value = self.quoted('\'')?.or_else(|| self.name().ok());
            options.push((name, value));
            has_more = self.sign(',');
            if !has_more && !self.sign(')') {
                return Err(self.error());
            }
        }
        Ok(options)
    }

    fn position(&mut self) -> SqlResult<u64> {
        let start = Parser(self.0);
        let high = u32::from_str_radix(self.word(), 16);
        match (high, self.sign('/'), u32::from_str_radix(self.word(), 16)) {
            (Ok(high), true, Ok(low)) => Ok((u64::from(high) << 32) | u64::from(low)),
            _ => Err(start.error()),
        }
    }

    fn create(&mut self) -> SqlResult<Command> {
        let (name, is_temporary) = (self.name()?, self.keyword("TEMPORARY"));
        if self.keyword("PHYSICAL") {
            return Err(physical());
        }
        if !self.keyword("LOGICAL") {
            return Err(self.error());
        }
        let (plugin, mut options) = (self.name()?, self.options()?);
        // The syntax before PostgreSQL 15.
        for (keyword, name, value) in [
            ("TWO_PHASE", "two_phase", "on"),
            ("EXPORT_SNAPSHOT", "snapshot", "export"),
            ("NOEXPORT_SNAPSHOT", "snapshot", "nothing"),
            ("USE_SNAPSHOT", "snapshot", "use"),
            ("TWO_PHASE", "two_phase", "on"),
        ] {
            if self.keyword(keyword) {
                options.push((name.to_owned(), Some(value.to_owned())));
            }
        }
        Ok(Command::CreateSlot {
            name,
            is_temporary,
            plugin,
            snapshot: snapshot_of(&options)?,
        })
    }

    fn start(&mut self) -> SqlResult<Command> {
        let name = self.keyword("SLOT").then(|| self.name()).transpose()?;
        let Some(name) = name.filter(|_| self.keyword("LOGICAL")) else {
            return Err(physical());
        };
        Ok(Command::Start {
            name,
            from: self.position()?,
            options: self.options()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_of_subscribers_and_of_pg_recvlogical_are_read() {
        let create = |is_temporary, snapshot| Command::CreateSlot {
            name: "s".to_owned(),
            is_temporary,
            plugin: "pgoutput".to_owned(),
            snapshot,
        };
        for (rest, expected) in [
            (
                "\"s\" LOGICAL pgoutput (SNAPSHOT 'use')",
                create(false, Snapshot::Use),
            ),
            (
                "\"s\" LOGICAL \"pgoutput\" ( SNAPSHOT 'nothing')",
                create(false, Snapshot::Nothing),
            ),
            (
                "S TEMPORARY LOGICAL pgoutput USE_SNAPSHOT;",
                create(true, Snapshot::Use),
            ),
            (
                "s LOGICAL pgoutput (TWO_PHASE false)",
                create(false, Snapshot::Export),
            ),
        ] {
            assert_eq!(parse(&format!("CREATE_REPLICATION_SLOT {rest}")), Ok(expected));
        }
        let start = Command::Start {
            name: "s".to_owned(),
            from: 0x1_01d8_0e20,
            options: vec![("a".to_owned(), Some("it's".to_owned())), ("b".to_owned(), None)],
        };
        let text = "START_REPLICATION SLOT \"s\" LOGICAL 1/1D80E20 (\"a\" 'it''s', b)";
        assert_eq!(parse(text), Ok(start));
        assert_eq!(names(r#""A"",", B"#).unwrap(), ["A\",", "b"]);
        assert!(is_command(" IDENTIFY_SYSTEM;") && !is_command("identify_system") && !is_command("SHOW x"));
    }

    #[test]
    fn what_is_malformed_or_missing_is_refused() {
        for (text, code) in [
            ("IDENTIFY_SYSTEM x", "42601"),
            ("DROP_REPLICATION_SLOT \"s", "42601"),
            ("START_REPLICATION SLOT s LOGICAL 0", "42601"),
            ("START_REPLICATION SLOT s LOGICAL 0/0 (a, a)", "42601"),
            ("START_REPLICATION SLOT s LOGICAL 0/0 (a", "42601"),
            ("START_REPLICATION 0/0", "0A000"),
            ("CREATE_REPLICATION_SLOT s PHYSICAL", "0A000"),
            ("CREATE_REPLICATION_SLOT s LOGICAL pgoutput TWO_PHASE", "0A000"),
            ("BASE_BACKUP", "0A000"),
        ] {
            assert_eq!(parse(text).unwrap_err().code, code, "{text}");
        }
    }
}
