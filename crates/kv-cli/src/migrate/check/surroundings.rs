//! Finds differences that no dump carries over: roles, the server's settings, and a schema that the
//! user has adapted.

use std::collections::BTreeMap;

use super::Finding;
use crate::failure::Failure;
use crate::migrate::definitions::{Difference, NAMED_ROLES, by_name, concerns_roles};
use crate::migrate::server::{Server, identifier, literal};

const SHOWN_DIFFERENCES: usize = 20;
/// The settings that change what statements do.
const SETTINGS: &str = "SELECT name, pg_catalog.regexp_replace(setting, '^(Etc/)?(UTC|GMT)$', 'UTC')
    FROM pg_catalog.pg_settings
    WHERE name IN ('TimeZone', 'DateStyle', 'IntervalStyle', 'search_path', 'default_text_search_config',
        'bytea_output', 'extra_float_digits', 'standard_conforming_strings', 'array_nulls',
        'transform_null_equals', 'statement_timeout', 'lock_timeout', 'transaction_timeout',
        'idle_in_transaction_session_timeout', 'idle_session_timeout', 'default_transaction_isolation')";
const GENERATED: &str = "SELECT format('%I of %s', attname, attrelid::regclass) FROM pg_attribute
    WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped AND attgenerated";

/// The settings that the source has from the configuration of its server.
pub(in crate::migrate) async fn server_settings(
    source: &Server,
) -> Result<BTreeMap<String, String>, Failure> {
    let configured = "source IN ('configuration file', 'command line', 'global')";
    let all = source
        .pairs(&format!("RESET ALL; {SETTINGS} AND {configured}"))
        .await?;
    source.apply_settings().await.map(|()| all)
}

/// Those of them that Meridian has otherwise.
pub(super) async fn settings(source: &Server, target: &Server) -> Result<Vec<Finding>, Failure> {
    let theirs = server_settings(source).await?;
    let ours = target.pairs(&format!("RESET ALL; {SETTINGS}")).await?;
    target.apply_settings().await?;
    let database = identifier(target.row("SELECT current_database()").await?.text(0));
    let findings = theirs.iter().filter_map(|(name, value)| {
        let other = ours.get(name).filter(|other| *other != value)?;
        let written = if name == "search_path" {
            value
        } else {
            &literal(value)
        };
        Some(Finding::note(
            format!("the source's server has {name} = {value}, but Meridian {other}"),
            format!("to keep it, run in Meridian: ALTER DATABASE {database} SET {name} = {written}"),
        ))
    });
    Ok(findings.collect())
}

/// The owners and grantees that Meridian lacks. Without TLS it would take them for superusers.
pub(in crate::migrate) async fn roles(source: &Server, target: &Server) -> Result<Vec<Finding>, Failure> {
    let query = "SELECT rolname FROM pg_roles";
    let named = source
        .pairs(&format!("{query} WHERE NOT rolsuper AND oid IN ({NAMED_ROLES})"))
        .await?;
    let known = target.pairs(query).await?;
    let missing = named.keys().filter(|name| !known.contains_key(*name));
    Ok(missing
        .map(|name| Finding::missing_role(&format!("role \"{name}\" does not exist")))
        .collect())
}

/// The generated columns that would stay NULL.
pub(super) async fn generated(source: &Server, target: &Server) -> Result<Vec<Finding>, Failure> {
    let generated = by_name(source, &format!("{GENERATED} <> ''")).await?;
    if generated.is_empty() {
        return Ok(Vec::new());
    }
    let plain = target.pairs(&format!("{GENERATED} = ''")).await?;
    let findings = generated
        .keys()
        .filter(|name| plain.contains_key(*name))
        .map(|name| {
            Finding::unsupported(
                format!("the column {name} is generated only in the source, so its values are not copied"),
                "make it a generated column in Meridian too, or fill it after the cutover",
            )
        });
    Ok(findings.collect())
}

/// Reports what differs from the start. `is_dumped`: the schema comes from the source's dump, so
/// what it lacks is reported already.
pub fn differences(all: &[Difference<'_>], is_dumped: bool) -> Vec<Finding> {
    let lacks = |name: &str| {
        all.iter()
            .any(|found| found.target.is_none() && found.name == name)
    };
    let mut findings = Vec::new();
    let mut notes = Vec::new();
    for found in all {
        let object = found
            .name
            .strip_prefix("owner of ")
            .or_else(|| Some(found.name.split_once(" on ")?.1));
        let member = found
            .name
            .strip_prefix("membership of ")
            .and_then(|rest| rest.split_once(" in "));
        match (member, found.source) {
            (Some((member, _)), _) if lacks(&format!("role {member}")) => {}
            (Some(_), Some(grant)) if is_dumped => {
                let advice = format!("run in Meridian: {grant}");
                findings.push(Finding::unsupported(found.to_string(), advice));
            }
            _ if found.name.starts_with("triggers on ") => {
                let advice =
                    "Meridian would enforce the constraint: enable its triggers in the source, or drop it";
                findings.push(Finding::unsupported(found.to_string(), advice));
            }
            _ if object.is_some_and(lacks) => {}
            _ if !is_dumped || concerns_roles(found.name) => notes.push(found),
            _ if found.target.is_none() && found.name.starts_with("setting ") => notes.push(found),
            _ if found.has_other_words() => notes.push(found),
            _ => {}
        }
    }
    // Objects and roles come first, since other owners can make every privilege differ.
    notes.sort_by_key(|found| ["owner ", "privileges "].map(|start| found.name.starts_with(start)));
    findings.extend(
        notes
            .iter()
            .take(SHOWN_DIFFERENCES)
            .map(|found| Finding::note(found.to_string(), "")),
    );
    if notes.len() > SHOWN_DIFFERENCES {
        let what = format!(
            "{} further definitions and privileges differ",
            notes.len() - SHOWN_DIFFERENCES
        );
        findings.push(Finding::note(
            what,
            "compare what pg_dump --schema-only prints for both",
        ));
    }
    findings
}
