//! Finds what the bodies of routines use and Meridian lacks. Creating them does not show that.

use std::collections::BTreeSet;

use super::Finding;
use crate::failure::Failure;
use crate::migrate::server::{Row, Server};

/// The search path of a routine's callers is not known, so it has all schemas.
const SEARCH_PATH: &str = "SELECT set_config('search_path', string_agg(quote_ident(nspname), ', '
        ORDER BY position(nspname IN $1) = 0, position(nspname IN $1), nspname), false)
    FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'";
const DEFECTS: &str = "SELECT format('%I.%I(%s)', nspname, proname, oidvectortypes(proargtypes)),
        d.line, d.sqlstate, d.message, CASE WHEN d.ordinality = 1 THEN prosrc END
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace,
        pg_meridian.check_routine(p.oid) WITH ORDINALITY d
    WHERE nspname !~ '^(pg_|information_schema$)' ORDER BY p.oid, d.ordinality";
/// What may stand before a parenthesis. The functions of SQL/JSON are only keywords.
const CALLABLE: &str = "SELECT proname::text FROM pg_proc UNION SELECT typname FROM pg_type
    UNION SELECT word FROM pg_get_keywords() WHERE catcode = 'C'";
const ADVICE: &str =
    "the routine fails when it gets there: change it in the source, or in Meridian after the cutover";

pub(super) async fn check(source: &Server, target: &Server) -> Result<Vec<Finding>, Failure> {
    let any =
        "SELECT FROM pg_proc WHERE pronamespace::regnamespace::text !~ '^(pg_|information_schema$)' LIMIT 1";
    if source.query(any).await?.is_empty() {
        return Ok(Vec::new());
    }
    let usual = source
        .row("SELECT quote_literal(reset_val) FROM pg_settings WHERE name = 'search_path'")
        .await?;
    target.run(&SEARCH_PATH.replace("$1", usual.text(0))).await?;
    let defects = target.rehearse(DEFECTS).await?;
    target.apply_settings().await?;
    let defects = match defects {
        Ok(defects) if defects.is_empty() => return Ok(Vec::new()),
        Ok(defects) => defects,
        Err(error) => {
            let what = format!("the bodies of routines cannot be checked: {}", error.message);
            return Ok(vec![Finding::unsupported(
                what,
                "upgrade the cluster to the version of kv-cli",
            )]);
        }
    };
    let known = target.pairs(CALLABLE).await?;
    let mut lacking = source.pairs(CALLABLE).await?;
    lacking.retain(|name, _| !known.contains_key(name));
    let mut findings = Vec::new();
    for routine in defects.chunk_by(|a, b| a.text(0) == b.text(0)) {
        let (open, certain): (Vec<&Row>, Vec<&Row>) = routine.iter().partition(|defect| is_open(defect));
        findings.extend(
            certain
                .iter()
                .map(|defect| Finding::unsupported(described(defect), ADVICE)),
        );
        let Some(first) = open.first() else { continue };
        findings.push(Finding::note(
            described(first),
            "call the routine in Meridian to try it",
        ));
        // The text of a statement that cannot be bound still shows which functions it calls.
        let body = routine
            .iter()
            .map(|defect| defect.text(4))
            .collect::<String>()
            .to_lowercase();
        for name in called(&body) {
            if lacking.contains_key(name) && !certain.iter().any(|defect| defect.text(3).contains(name)) {
                let what = format!(
                    "routine {} names the function {name}, which Meridian lacks",
                    first.text(0)
                );
                findings.push(Finding::unsupported(what, ADVICE));
            }
        }
    }
    Ok(findings)
}

/// Whether the statement may work as in the source all the same. A table or field that is missing
/// here is temporary, or missing there too, or has a finding of its own.
fn is_open(defect: &Row) -> bool {
    let message = defect.text(3);
    match defect.text(2) {
        "01000" | "3F000" => true,
        "42P01" => {
            message.contains("\"pg_temp")
                || !message.contains("\"pg_") && !message.contains("\"information_schema.")
        }
        "42703" => message.starts_with("record "),
        _ => false,
    }
}

fn described(defect: &Row) -> String {
    let line = defect.value(1).map(|line| format!(", line {line}"));
    format!(
        "routine {}{}: {}",
        defect.text(0),
        line.unwrap_or_default(),
        defect.text(3)
    )
}

/// The words before parentheses, also within strings.
fn called(body: &str) -> BTreeSet<&str> {
    let code = body.lines().filter(|line| !line.trim_start().starts_with("--"));
    let heads = code.flat_map(|line| line.rsplit('(').skip(1));
    heads
        .filter_map(|head| {
            head.trim_end()
                .rsplit(|c: char| !c.is_alphanumeric() && c != '_')
                .next()
        })
        .collect()
}
