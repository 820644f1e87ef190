//! Prints where the time of one transaction went.

use std::io;

use meridian_client::{Hop, Trace};
use serde_json::{Value, json};

use crate::output::{Format, Printer};

/// Prints the steps in the order of time. The parts of a step are indented below it.
pub fn print(printer: &mut Printer, trace: &Trace) -> io::Result<()> {
    match printer.format() {
        Format::Json => printer.json(object(trace)),
        Format::Csv => {
            let header = [
                "hop",
                "depth",
                "beside",
                "duration_us",
                "node",
                "region",
                "stream",
                "by",
            ];
            let rows: Vec<Vec<String>> = trace.hops.iter().map(record).collect();
            printer.columns(None, &header, &rows)
        }
        Format::Table | Format::Raw => {
            let rows: Vec<Vec<String>> = trace.hops.iter().map(row).collect();
            printer.columns(None, &["step", "ms", "what it waited for"], &rows)?;
            match trace.left_out {
                0 => Ok(()),
                more => printer.text(&format!("{more} more steps were left out")),
            }
        }
    }
}

/// The cells of a hop in the table: its name, its milliseconds and its description.
pub fn row(hop: &Hop) -> Vec<String> {
    let indent = "  ".repeat(usize::try_from(hop.depth).unwrap_or_default().min(8));
    // Steps that run in parallel do not add up to their whole.
    let mark = if hop.beside { "| " } else { "" };
    vec![
        format!("{indent}{mark}{}", hop.name().replace('_', " ")),
        milliseconds(hop.duration_us),
        hop.description(),
    ]
}

/// Milliseconds with three decimals, right-aligned for values below a thousand seconds.
fn milliseconds(us: u64) -> String {
    format!("{:>6}.{:03}", us / 1_000, us % 1_000)
}

fn record(hop: &Hop) -> Vec<String> {
    vec![
        hop.name(),
        hop.depth.to_string(),
        hop.beside.to_string(),
        hop.duration_us.to_string(),
        hop.node.clone(),
        hop.region.clone(),
        hop.stream.to_string(),
        hop.by.join(" "),
    ]
}

fn object(trace: &Trace) -> Value {
    let hops: Vec<Value> = trace
        .hops
        .iter()
        .map(|hop| {
            json!({
                "hop": hop.name(),
                "depth": hop.depth,
                "beside": hop.beside,
                "duration_us": hop.duration_us,
                "node": hop.node,
                "region": hop.region,
                "stream": hop.stream,
                "by": hop.by,
                "what": hop.description(),
            })
        })
        .collect();
    json!({ "trace": { "hops": hops, "left_out": trace.left_out } })
}
