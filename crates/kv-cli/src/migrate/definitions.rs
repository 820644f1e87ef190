//! Compares the definitions and privileges of both databases.
//!
//! Some differ from the start: the user has skipped or adapted objects, and the servers write some
//! expressions differently. The state has their fingerprints, and the cutover ignores them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ring::digest::{SHA256, digest};

use super::server::{Server, literal};
use crate::failure::Failure;

/// The roles that the source's database names.
pub(super) const NAMED_ROLES: &str = "SELECT refobjid FROM pg_shdepend, pg_database d
    WHERE datname = current_database() AND refclassid = 'pg_authid'::regclass
        AND (dbid = d.oid AND classid <> 'pg_publication'::regclass
            OR classid = 'pg_database'::regclass AND objid = d.oid)";
/// The beginnings of the names that concern roles.
const OF_ROLES: [&str; 5] = ["owner ", "privileges ", "role ", "membership ", "default "];
/// The names that only later versions of PostgreSQL write in quotes.
const NEW_KEYWORDS: [&str; 5] = ["json", "json_array", "json_object", "json_value", "system_user"];
const SHOWN_CHARS: usize = 160;

/// The definition of each object, by a name for people.
pub(super) type Definitions = BTreeMap<String, String>;

/// Reads the same things of either database.
pub(super) struct Reader {
    /// An array with the roles that have privileges in the source. `None`: roles are not moved.
    roles: Option<String>,
    compares_maintain: bool,
}

impl Reader {
    pub async fn new(source: &Server, target: &Server, omits_owners: bool) -> Result<Self, Failure> {
        let compares_maintain = super::version::moves_maintain(source, target);
        if omits_owners {
            return Ok(Self {
                roles: None,
                compares_maintain,
            });
        }
        let query = format!(
            "WITH RECURSIVE users (oid) AS (
                {NAMED_ROLES} UNION SELECT oid FROM pg_roles WHERE rolname ~ '^pg_(read|write)_all_data$'
                UNION SELECT member FROM pg_auth_members JOIN users u ON u.oid = roleid)
            SELECT ARRAY(SELECT rolname FROM pg_roles JOIN users USING (oid) WHERE rolname !~ '^pg_')"
        );
        let roles = Some(literal(source.row(&query).await?.text(0)));
        Ok(Self {
            roles,
            compares_maintain,
        })
    }

    pub async fn read(&self, server: &Server) -> Result<Definitions, Failure> {
        let query = include_str!("definitions.sql").replace("$1::bool", &self.compares_maintain.to_string());
        let mut all = by_name(server, &query).await?;
        match &self.roles {
            Some(roles) => {
                let query = include_str!("roles.sql").replace("($1::", &format!("({roles}::"));
                all.extend(by_name(server, &query).await?);
            }
            None => all.retain(|name, _| !concerns_roles(name)),
        }
        Ok(all)
    }
}

/// Runs a query for the names of objects, each with a text. The names are spelled as in Meridian.
pub(super) async fn by_name(server: &Server, query: &str) -> Result<Definitions, Failure> {
    let all = server.pairs(query).await?.into_iter();
    Ok(all.map(|(name, text)| (respelled(name), text)).collect())
}

fn respelled(name: String) -> String {
    if !name.contains('"') {
        return name;
    }
    NEW_KEYWORDS
        .iter()
        .fold(name, |name, word| name.replace(&format!("\"{word}\""), word))
}

pub(super) fn concerns_roles(name: &str) -> bool {
    OF_ROLES.iter().any(|start| name.starts_with(start))
}

/// An object that one database lacks, or defines otherwise.
pub struct Difference<'a> {
    pub name: &'a str,
    pub source: Option<&'a str>,
    pub target: Option<&'a str>,
}

pub(super) fn differences<'a>(source: &'a Definitions, target: &'a Definitions) -> Vec<Difference<'a>> {
    let names: BTreeSet<&String> = source.keys().chain(target.keys()).collect();
    let all = names.into_iter().map(|name| Difference {
        name,
        source: source.get(name).map(String::as_str),
        target: target.get(name).map(String::as_str),
    });
    all.filter(|found| found.source != found.target).collect()
}

/// Removes the differences that vanish when Meridian writes both definitions. The target must have
/// an open transaction.
pub(super) async fn drop_spellings(
    all: &mut Vec<Difference<'_>>,
    source: &Server,
    target: &Server,
) -> Result<(), Failure> {
    if all.is_empty() {
        return Ok(());
    }
    let theirs = by_name(source, include_str!("probes.sql")).await?;
    let ours = by_name(target, include_str!("probes.sql")).await?;
    for found in std::mem::take(all) {
        if let (Some(theirs), Some(ours)) = (theirs.get(found.name), ours.get(found.name))
            && let Ok(theirs) = target.rehearse(theirs).await?
            && target.rehearse(ours).await?.is_ok_and(|ours| ours == theirs)
        {
            continue;
        }
        all.push(found);
    }
    Ok(())
}

impl Difference<'_> {
    /// Whether Meridian's database merely has a setting that the source has for its whole server.
    pub(super) fn repeats(&self, server_settings: &BTreeMap<String, String>) -> bool {
        self.source.is_none()
            && server_settings.iter().any(|(name, value)| {
                self.name == format!("setting {} of the database", name.to_lowercase())
                    && self.target == Some(value)
            })
    }

    /// Whether the source has merely been made read-only, to stop its writers.
    pub(super) fn stops_writers(&self) -> bool {
        self.name == "setting default_transaction_read_only of the database" && self.target.is_none()
    }

    /// Whether both databases have the object, and its definitions differ in more than layout.
    pub(super) fn has_other_words(&self) -> bool {
        let both = self.source.zip(self.target);
        both.is_some_and(|(source, target)| source.split_whitespace().ne(target.split_whitespace()))
    }

    /// Changes with either definition.
    pub fn fingerprint(&self) -> String {
        let parts = [Some(self.name), self.source, self.target].map(Option::unwrap_or_default);
        let hash = digest(&SHA256, parts.join("\0").as_bytes());
        hash.as_ref()
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [source, target] = [self.source, self.target].map(Option::unwrap_or_default);
        // Long definitions are shown from shortly before they part.
        let common = source
            .chars()
            .zip(target.chars())
            .take_while(|(a, b)| a == b)
            .count();
        let skipped = common.saturating_sub(SHOWN_CHARS / 2);
        // The value of a custom setting may be a secret.
        let is_secret = matches!(
            self.name.splitn(3, ' ').collect::<Vec<_>>()[..],
            ["setting" | "default", setting, _] if setting.contains('.')
        );
        let shown = |text: Option<&str>| match text {
            None => "none".to_owned(),
            Some(_) if is_secret => "its own value".to_owned(),
            Some(text) => excerpt(text, skipped),
        };
        write!(
            f,
            "{}: the source has {}; Meridian has {}",
            self.name,
            shown(self.source),
            shown(self.target)
        )
    }
}

fn excerpt(text: &str, skipped: usize) -> String {
    let mut chars = text.chars().skip(skipped);
    let mut part = String::from(if skipped > 0 { "…" } else { "" });
    part.extend(chars.by_ref().take(SHOWN_CHARS));
    part.extend(chars.next().map(|_| '…'));
    part.split_whitespace().collect::<Vec<_>>().join(" ")
}
