//! `doctor`: finds problems of a cluster and advises what to do.
//!
//! [`examine`] finds most of them in the status of all nodes. [`probe()`] reads and writes in every
//! range.

use std::cmp::Reverse;
use std::io;

use meridian_client::proto::ClusterStatusResponse;
use meridian_health::survivability::Survivability;
use serde_json::{Value, json};

use crate::output::{Format, Printer};

#[doc(hidden)]
pub mod probe;

pub use meridian_health::doctor::{Finding, Severity, examine};
pub use probe::probe;

const COLUMNS: [&str; 4] = ["severity", "kind", "what", "advice"];

/// Prints the findings in the status and those of [`probe()`], and which failures the cluster
/// survives. Returns how many findings are warnings or problems.
pub fn print(
    printer: &mut Printer,
    status: &ClusterStatusResponse,
    probed: Vec<Finding>,
) -> io::Result<usize> {
    let mut found = examine(&status.nodes);
    found.extend(probed);
    found.sort_by_key(|finding| Reverse(finding.severity));
    let serious = found.iter().filter(|finding| finding.severity > Severity::Note);
    let serious = serious.count();
    // The findings say more about a cluster that has stopped.
    let survivability = Some(Survivability::of(&status.nodes)).filter(|found| found.now.survives());
    match printer.format() {
        Format::Json | Format::Csv => {
            printer.records(&COLUMNS, &Vec::from_iter(found.iter().map(row)))?;
            if let (Format::Json, Some(survivability)) = (printer.format(), &survivability) {
                printer.json(survivability_json(survivability))?;
            }
        }
        Format::Table | Format::Raw => {
            // Notes about the archive can last for ever on a healthy cluster.
            if serious == 0 && found.iter().all(|finding| finding.kind.contains("archive")) {
                let nodes = status.nodes.len();
                printer.text(&format!("no problems found ({nodes} nodes checked)"))?;
            }
            for finding in &found {
                let Finding {
                    severity,
                    what,
                    advice,
                    ..
                } = finding;
                printer.text(&format!("{severity}: {what}\n    {advice}"))?;
            }
            if let Some(survivability) = &survivability {
                let why = survivability.example().map(|why| format!("\n    {why}"));
                printer.text(&(survivability.summary() + &why.unwrap_or_default()))?;
            }
        }
    }
    Ok(serious)
}

/// With the fields of a note, so that scripts can read every line in the same way.
fn survivability_json(survivability: &Survivability) -> Value {
    json!({
        "severity": Severity::Note.to_string(),
        "kind": "survivability",
        "what": survivability.summary(),
        "advice": survivability.example().unwrap_or_default(),
        "any_node": survivability.any_node(),
        "any_region": survivability.any_region(),
    })
}

/// The fields of a finding, in the order of [`COLUMNS`].
fn row(finding: &Finding) -> Vec<String> {
    vec![
        finding.severity.to_string(),
        finding.kind.to_owned(),
        finding.what.clone(),
        finding.advice.clone(),
    ]
}
