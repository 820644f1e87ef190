//! Prints the findings of `verify`, and decides its exit code.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::time::Duration;

use meridian_client::proto::verify_finding::Kind;
use meridian_client::proto::{VerifyFinding, VerifyResponse};
use serde_json::json;
use tokio::time::Instant;

use super::Check;
use crate::failure::{Code, Failure};
use crate::output::{Format, Printer, put_bytes};
use crate::text::{escape, grouped};

/// Every pass finds the same again. It is printed again after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// The limit of findings that are remembered for that.
const MAX_REMEMBERED: usize = 100_000;

#[derive(Default)]
struct Totals {
    checked: u64,
    passes: u64,
    violations: u64,
    unchecked: u64,
}

pub(super) struct Report<'a> {
    printer: &'a mut Printer,
    totals: BTreeMap<Check, Totals>,
    /// By the hash of the finding.
    printed: HashMap<u64, Instant>,
}

impl<'a> Report<'a> {
    pub(super) fn new(checks: &[Check], printer: &'a mut Printer) -> Self {
        Self {
            printer,
            totals: checks.iter().map(|check| (*check, Totals::default())).collect(),
            printed: HashMap::new(),
        }
    }

    pub(super) fn add(&mut self, check: Check, step: &VerifyResponse) -> io::Result<()> {
        let new: Vec<&VerifyFinding> = step
            .findings
            .iter()
            .filter(|finding| self.is_new(finding))
            .collect();
        let totals = self.totals.entry(check).or_default();
        totals.checked += step.checked;
        totals.passes += u64::from(step.ends_pass);
        for finding in new {
            let kind = match finding.kind() {
                Kind::Violation => {
                    totals.violations += 1;
                    "violation"
                }
                Kind::Unchecked | Kind::Unspecified => {
                    totals.unchecked += 1;
                    "unchecked"
                }
                Kind::Note => "note",
            };
            match self.printer.format() {
                Format::Json => self.printer.json(object(check, kind, finding))?,
                _ => self.printer.text(&text(check, kind, finding))?,
            }
        }
        Ok(())
    }

    fn is_new(&mut self, finding: &VerifyFinding) -> bool {
        let mut hasher = DefaultHasher::new();
        (&finding.rule, &finding.key, &finding.nodes, &finding.table).hash(&mut hasher);
        // The text of a difference between replicas has the snapshot of its pass.
        if finding.rule != "replica" || finding.kind() != Kind::Violation {
            finding.what.hash(&mut hasher);
        }
        if self.printed.len() >= MAX_REMEMBERED {
            self.printed.clear();
        }
        let printed = self.printed.get(&hasher.finish());
        let is_new = printed.is_none_or(|printed| printed.elapsed() >= REPEAT_AFTER);
        if is_new {
            self.printed.insert(hasher.finish(), Instant::now());
        }
        is_new
    }

    /// Prints the totals. A violation counts more than why the checks have `ended`.
    pub(super) fn finish(mut self, ended: Result<(), Failure>) -> Result<(), Failure> {
        let has_begun = ended.is_ok()
            || self
                .totals
                .values()
                .any(|totals| totals.checked + totals.passes > 0);
        let printed = if has_begun { self.print_totals() } else { Ok(()) };
        let violations: u64 = self.totals.values().map(|totals| totals.violations).sum();
        if violations > 0 {
            return Err(
                Failure::failed(format!("violations found: {}", grouped(violations))).advise(
                    "keep the logs and directories of the nodes; docs/operations.md#verify says what to do",
                ),
            );
        }
        // Nobody may take a closed pipe for a cluster that is sound.
        let ended = ended.map_err(|failure| match failure.code {
            Code::OutputClosed => {
                Failure::new(Code::Unavailable, "the output was closed before all was checked")
            }
            _ => failure,
        });
        ended?;
        if self
            .totals
            .values()
            .any(|totals| totals.unchecked > 0 || totals.passes == 0)
        {
            return Err(Failure::new(
                Code::Unavailable,
                "no violation was found, but not everything was checked",
            )
            .advise("`kv-cli doctor` names the nodes that are missing; then run it again"));
        }
        Ok(printed?)
    }

    fn print_totals(&mut self) -> io::Result<()> {
        for (check, totals) in &self.totals {
            let (name, unit) = check.words();
            let Totals {
                checked,
                passes,
                violations,
                unchecked,
            } = *totals;
            if self.printer.format() == Format::Json {
                let totals = json!({
                    "kind": "total", "check": name, "checked": checked, "passes": passes,
                    "violations": violations, "unchecked": unchecked,
                });
                self.printer.json(totals)?;
                continue;
            }
            let mut line = format!("{name}: {} {unit} checked", grouped(checked));
            match passes {
                0 => line.push_str(" in an unfinished pass"),
                1 => {}
                _ => line.push_str(&format!(" in {} passes", grouped(passes))),
            }
            line.push_str(&format!(", violations: {}", grouped(violations)));
            if unchecked > 0 {
                line.push_str(", incomplete");
            }
            self.printer.text(&line)?;
        }
        Ok(())
    }
}

fn text(check: Check, kind: &str, finding: &VerifyFinding) -> String {
    // Names of tables come from users, so they must not reach the terminal as they are.
    let mut text = format!(
        "{kind}: {}: {}: {}",
        check.words().0,
        finding.rule,
        safe(&finding.what)
    );
    let parts = [
        ("table", safe(&finding.table)),
        ("row", safe(&finding.row)),
        ("key", escape(&finding.key)),
        ("node", finding.nodes.join(", ")),
    ];
    for (name, part) in parts.iter().filter(|(_, part)| !part.is_empty()) {
        text.push_str(&format!("\n    {name:<5} {part}"));
    }
    text
}

fn safe(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

fn object(check: Check, kind: &str, finding: &VerifyFinding) -> serde_json::Value {
    let mut object = json!({ "nodes": finding.nodes });
    let texts = [
        ("kind", kind),
        ("check", check.words().0),
        ("rule", finding.rule.as_str()),
        ("what", finding.what.as_str()),
        ("table", finding.table.as_str()),
        ("row", finding.row.as_str()),
    ];
    for (name, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        object[name] = text.into();
    }
    if !finding.key.is_empty() {
        put_bytes(&mut object, "key", &finding.key);
    }
    object
}
