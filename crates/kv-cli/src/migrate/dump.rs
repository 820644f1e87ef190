//! Gets the source's schema from `pg_dump`, as single statements.

use std::process::Stdio;

use meridian_sql_publisher::conninfo::Conninfo;
use tokio::process::Command;

use super::check::Finding;
use super::server::identifier;

#[derive(Debug)]
pub struct Statement {
    /// What it belongs to, for people.
    pub object: String,
    /// With its semicolon and the end of its line.
    pub text: String,
}

/// The statements that create the schema, or why `pg_dump` cannot give them. `needed` is the
/// source's major version.
pub(super) async fn schema(
    address: &Conninfo,
    needed: u32,
    omits_owners: bool,
) -> Result<Vec<Statement>, Finding> {
    let install = format!(
        "put pg_dump {needed} or later on the PATH (Debian: postgresql-client-{needed}), \
         or create the tables yourself and use --data-only"
    );
    let version = output(Command::new("pg_dump").arg("--version")).await;
    let version =
        version.map_err(|why| Finding::problem(format!("pg_dump cannot be run: {why}"), &install))?;
    if let Some(major) = major_version(&version)
        && major < needed
    {
        let what = format!("pg_dump {major} is too old for the source, which is PostgreSQL {needed}");
        return Err(Finding::problem(what, install));
    }
    let mut command = Command::new("pg_dump");
    // The address is complete. A service would add to it, and override the variables below.
    command.env_remove("PGSERVICE");
    // Other users of this machine can see arguments, and a custom setting may be a secret.
    let mut address = address.clone();
    for (name, variable) in [("password", "PGPASSWORD"), ("options", "PGOPTIONS")] {
        command.env(variable, address.get(name).unwrap_or_default());
        address.remove(name);
    }
    command
        .args(["--schema-only", "--create", "--encoding=UTF8", "--no-password"])
        .args(["--no-publications", "--no-subscriptions", "--no-tablespaces"])
        .arg(format!("--dbname={address}"));
    if omits_owners {
        command.args(["--no-owner", "--no-privileges"]);
    }
    output(&mut command)
        .await
        .map(|dump| split(&dump))
        .map_err(|why| {
            let advice = "it needs SELECT on all tables; or create the tables yourself and use --data-only";
            Finding::problem(format!("pg_dump has failed: {why}"), advice)
        })
}

/// Makes a statement fit Meridian's existing database. `from` and `to`: the names of the source's
/// database and of that one.
pub(super) fn adapted(
    mut statement: Statement,
    from: &str,
    to: &str,
    moves_maintain: bool,
) -> Option<Statement> {
    let Statement { object, text } = &mut statement;
    if text.starts_with("CREATE DATABASE ") {
        return None;
    }
    if ["database ", "acl DATABASE ", "comment DATABASE "]
        .iter()
        .any(|kind| object.starts_with(kind))
    {
        // Whether the name has quotes depends on the keywords of this pg_dump.
        let forms = [from, &identifier(from)].map(|name| format!(" DATABASE {name} "));
        if let Some((at, form)) = forms
            .iter()
            .filter_map(|form| Some((text.find(form)?, form)))
            .min()
        {
            text.replace_range(at..at + form.len(), &format!(" DATABASE {} ", identifier(to)));
        }
    }
    // The other privileges of the list must be granted or revoked all the same. The report has a
    // note about this one.
    if !moves_maintain && (object.starts_with("acl ") || object.starts_with("default acl ")) {
        let parts = text.split('"').enumerate().map(|(at, part)| match at % 2 {
            0 if part.contains(" MAINTAIN ON ") => None,
            0 => Some(part.replace(",MAINTAIN", "").replace(" MAINTAIN,", " ")),
            _ => Some(part.to_owned()),
        });
        *text = parts.collect::<Option<Vec<_>>>()?.join("\"");
    }
    Some(statement)
}

async fn output(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| error.to_string())?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(errors
            .lines()
            .next()
            .map_or_else(|| output.status.to_string(), str::to_owned));
    }
    String::from_utf8(output.stdout).map_err(|error| error.to_string())
}

/// Reads `pg_dump (PostgreSQL) 15.20 (Debian …)`.
pub fn major_version(text: &str) -> Option<u32> {
    let mut numbers = text.split(|letter: char| !letter.is_ascii_digit());
    numbers.find_map(|digits| digits.parse().ok())
}

/// Relies on how `pg_dump` writes: a statement ends with its line, comments and the commands of
/// `psql` stand between statements, and a quote within quotes is doubled.
pub fn split(dump: &str) -> Vec<Statement> {
    let mut statements = Vec::new();
    let (mut object, mut text) = ("the dump's settings".to_owned(), String::new());
    let mut nesting = Nesting::default();
    for line in dump.split_inclusive('\n') {
        let bare = line.trim_end();
        if text.is_empty() && (bare.is_empty() || bare.starts_with("--") || bare.starts_with('\\')) {
            object = object_of(bare).unwrap_or(object);
            continue;
        }
        text.push_str(line);
        if nesting.ends_statement(bare) {
            statements.push(Statement {
                object: object.clone(),
                text: std::mem::take(&mut text),
            });
        }
    }
    // Nothing is lost silently: the target reports what is wrong with it.
    if !text.is_empty() {
        statements.push(Statement { object, text });
    }
    statements
}

/// Reads `-- Name: line; Type: TABLE; Schema: public; Owner: ann`.
fn object_of(comment: &str) -> Option<String> {
    let (name, rest) = comment.strip_prefix("-- Name: ")?.split_once("; Type: ")?;
    let (kind, rest) = rest.split_once("; Schema: ")?;
    let kind = kind.to_lowercase();
    Some(match rest.split_once("; Owner:")?.0 {
        "-" => format!("{kind} {name}"),
        schema => format!("{kind} {name} in the schema {schema}"),
    })
}

/// What is open at the end of a line.
#[derive(Default)]
struct Nesting<'a> {
    /// `'`, `"` or a dollar quote.
    quote: Option<&'a str>,
    parentheses: usize,
    is_in_atomic_body: bool,
}

impl<'a> Nesting<'a> {
    fn ends_statement(&mut self, line: &'a str) -> bool {
        match (self.quote, line.trim_start()) {
            (None, "BEGIN ATOMIC") => self.is_in_atomic_body = true,
            // The END of a CASE is indented.
            (None, _) if line == "END;" => self.is_in_atomic_body = false,
            _ => {}
        }
        let mut rest = line;
        loop {
            if let Some(quote) = self.quote {
                let Some((_, after)) = rest.split_once(quote) else {
                    return false;
                };
                (self.quote, rest) = (None, after);
            }
            let Some(at) = rest.find(['\'', '"', '$', '(', ')']) else {
                return self.parentheses == 0 && !self.is_in_atomic_body && rest.ends_with(';');
            };
            rest = &rest[at..];
            match &rest[..1] {
                "(" => self.parentheses += 1,
                ")" => self.parentheses = self.parentheses.saturating_sub(1),
                "$" => self.quote = dollar_quote(rest),
                quote => self.quote = Some(quote),
            }
            rest = &rest[self.quote.map_or(1, str::len)..];
        }
    }
}

/// The `$tag$` with which the text begins. `None` for a parameter such as `$1`.
fn dollar_quote(text: &str) -> Option<&str> {
    let after = text[1..].trim_start_matches(|letter: char| letter == '_' || letter.is_ascii_alphabetic());
    let after = after.strip_prefix('$')?;
    Some(&text[..text.len() - after.len()])
}
