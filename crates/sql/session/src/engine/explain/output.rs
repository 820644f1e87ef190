//! The forms of EXPLAIN: lines as `psql` shows them, and JSON with the names that PostgreSQL uses.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::Options;
use super::tree::Node;
use meridian_sql_executor::Measure;
use meridian_sql_ir::plan::Estimate;
use meridian_sql_ir::store::Hop;
use meridian_sql_types::stack::with_stack;

/// Everything that EXPLAIN has found out.
#[derive(Debug, Default)]
pub(super) struct Explained {
    pub(super) root: Option<Node>,
    /// The names and values for the option SETTINGS.
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) planning_micros: i64,
    /// The calls of triggers, by the names of the relation and of the trigger.
    pub(super) triggers: BTreeMap<(String, String), Measure>,
    /// `None`: the statement did not run.
    pub(super) execution_micros: Option<i64>,
    /// The trace of its transaction through the cluster.
    pub(super) hops: Vec<Hop>,
}

impl Explained {
    /// The text form.
    pub(super) fn lines(&self, options: Options) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(root) = &self.root {
            show(root, 0, options, &mut lines);
        }
        if !self.settings.is_empty() {
            let settings: Vec<_> = self
                .settings
                .iter()
                .map(|(name, value)| format!("{name} = '{value}'"))
                .collect();
            lines.push(format!("Settings: {}", settings.join(", ")));
        }
        if options.has_summary {
            lines.push(format!("Planning Time: {} ms", millis(self.planning_micros)));
        }
        let relations = || self.triggers.keys().map(|(relation, _)| relation);
        let has_several = relations().min() != relations().max();
        for ((relation, name), measure) in &self.triggers {
            let mut line = format!("Trigger {name}");
            if has_several {
                line += &format!(" on {relation}");
            }
            let time = match options.has_timing {
                true => format!("time={} ", millis(measure.total_micros)),
                false => String::new(),
            };
            lines.push(format!("{line}: {time}calls={}", measure.loops));
        }
        if let Some(micros) = self.execution_micros.filter(|_| options.has_summary) {
            lines.push(format!("Execution Time: {} ms", millis(micros)));
        }
        if options.has_timing && !self.hops.is_empty() {
            lines.push("Hops:".to_owned());
            for hop in &self.hops {
                let indent = "  ".repeat(hop.depth + 1);
                let beside = if hop.is_parallel { "| " } else { "" };
                let place = match hop.place().as_str() {
                    "" => String::new(),
                    place => format!(" at {place}"),
                };
                let micros = i64::try_from(hop.micros).unwrap_or(i64::MAX);
                let (name, time) = (&hop.name, millis(micros));
                lines.push(format!("{indent}{beside}{name}{place}: {time} ms"));
            }
        }
        lines
    }

    /// The JSON form.
    pub(super) fn json(&self, options: Options) -> String {
        let mut whole = Object::default();
        if let Some(root) = &self.root {
            whole.add("Plan", Value::Object(plan(root, None, options)));
        }
        if options.has_settings {
            let settings = self
                .settings
                .iter()
                .map(|(name, value)| (*name, Value::Text(value.clone())));
            whole.add("Settings", Value::Object(Object(settings.collect())));
        }
        if options.has_summary {
            whole.add("Planning Time", Value::millis(self.planning_micros));
        }
        if !self.triggers.is_empty() {
            let trigger = |((relation, name), measure): (&(String, String), &Measure)| {
                let mut object = Object::default();
                object.add("Trigger Name", Value::Text(name.clone()));
                object.add("Relation", Value::Text(relation.clone()));
                if options.has_timing {
                    object.add("Time", Value::millis(measure.total_micros));
                }
                object.add("Calls", Value::Number(measure.loops));
                Value::Object(object)
            };
            whole.add(
                "Triggers",
                Value::List(self.triggers.iter().map(trigger).collect()),
            );
        }
        if let Some(micros) = self.execution_micros.filter(|_| options.has_summary) {
            whole.add("Execution Time", Value::millis(micros));
        }
        if options.has_timing && !self.hops.is_empty() {
            let hop = |hop: &Hop| {
                let mut object = Object::default();
                object.add("Hop", Value::Text(hop.name.clone()));
                object.add("Node", Value::Text(hop.place()));
                object.add(
                    "Depth",
                    Value::Number(u64::try_from(hop.depth).unwrap_or_default()),
                );
                object.add("Beside", Value::Bool(hop.is_parallel));
                object.add(
                    "Time",
                    Value::millis(i64::try_from(hop.micros).unwrap_or(i64::MAX)),
                );
                Value::Object(object)
            };
            whole.add("Hops", Value::List(self.hops.iter().map(hop).collect()));
        }
        // Texts and numbers can always be written.
        serde_json::to_string_pretty(&[whole]).unwrap_or_default()
    }
}

/// Microseconds as milliseconds.
fn millis(micros: i64) -> String {
    format!("{}.{:03}", micros / 1_000, micros % 1_000)
}

/// As in PostgreSQL, at least one row is estimated.
fn rows(estimate: Estimate) -> u64 {
    estimate.rows.round().max(1.0) as u64
}

/// The averages of a loop: the microseconds until the first rows and until the end, and the rows.
fn averages(measure: Measure) -> (i64, i64, u64) {
    let loops = measure.loops.max(1);
    let by = i64::try_from(loops).unwrap_or(i64::MAX);
    let rows = (measure.rows + loops / 2) / loops;
    (measure.first_micros / by, measure.total_micros / by, rows)
}

/// Appends the line of an operator and those of its inputs.
fn show(node: &Node, depth: usize, options: Options, lines: &mut Vec<String>) {
    let mut line = match depth {
        0 => node.title.clone(),
        _ => format!("{}->  {}", " ".repeat(depth * 6 - 4), node.title),
    };
    if let Some(estimate) = node.estimate.filter(|_| options.has_costs) {
        line += &format!("  (cost={:.2} rows={})", estimate.cost, rows(estimate));
    }
    if options.is_analyzed {
        line += &match node.measure {
            None => " (never executed)".to_owned(),
            Some(measure) => {
                let (first, total, rows) = averages(measure);
                let time = match options.has_timing {
                    true => format!("time={}..{} ", millis(first), millis(total)),
                    false => String::new(),
                };
                format!(" (actual {time}rows={rows} loops={})", measure.loops)
            }
        };
    }
    lines.push(line);
    let indent = " ".repeat(depth * 6 + 2);
    lines.extend(
        node.notes
            .iter()
            .map(|(label, text)| format!("{indent}{label}: {text}")),
    );
    if options.is_verbose {
        if !node.output.is_empty() {
            lines.push(format!("{indent}Output: {}", node.output.join(", ")));
        }
        lines.extend(
            node.details
                .iter()
                .map(|(label, text)| format!("{indent}{label}: {text}")),
        );
    }
    for input in &node.inputs {
        with_stack(|| show(input, depth + 1, options, lines));
    }
}

fn plan(node: &Node, parent: Option<&'static str>, options: Options) -> Object {
    let mut object = Object::default();
    for (name, value) in node
        .fields
        .iter()
        .chain(&node.notes)
        .chain(node.details.iter().filter(|_| options.is_verbose))
    {
        object.add(name, Value::Text(value.clone()));
    }
    if let Some(parent) = parent {
        object.add("Parent Relationship", Value::Text(parent.to_owned()));
    }
    if let Some(estimate) = node.estimate.filter(|_| options.has_costs) {
        object.add("Total Cost", Value::Number(estimate.cost.round() as u64));
        object.add("Plan Rows", Value::Number(rows(estimate)));
    }
    if options.is_verbose && !node.output.is_empty() {
        let output = node.output.iter().cloned().map(Value::Text);
        object.add("Output", Value::List(output.collect()));
    }
    if options.is_analyzed {
        let measure = node.measure.unwrap_or_default();
        let (first, total, rows) = averages(measure);
        if options.has_timing {
            object.add("Actual Startup Time", Value::millis(first));
            object.add("Actual Total Time", Value::millis(total));
        }
        object.add("Actual Rows", Value::Number(rows));
        object.add("Actual Loops", Value::Number(measure.loops));
    }
    if !node.inputs.is_empty() {
        let sides = ["Outer"].into_iter().chain(std::iter::repeat("Inner"));
        let inputs = node.inputs.iter().zip(sides);
        let inputs =
            inputs.map(|(input, side)| Value::Object(with_stack(|| plan(input, Some(side), options))));
        object.add("Plans", Value::List(inputs.collect()));
    }
    object
}

/// An object whose fields keep their order.
#[derive(Default)]
struct Object(Vec<(&'static str, Value)>);

#[derive(Serialize)]
#[serde(untagged)]
enum Value {
    Text(String),
    Number(u64),
    Bool(bool),
    Fraction(f64),
    List(Vec<Value>),
    Object(Object),
}

impl Value {
    /// Microseconds, which are written as milliseconds.
    fn millis(micros: i64) -> Self {
        Self::Fraction(micros as f64 / 1_000.0)
    }
}

impl Object {
    fn add(&mut self, name: &'static str, value: Value) {
        self.0.push((name, value));
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        with_stack(|| serializer.collect_map(self.0.iter().map(|(name, value)| (name, value))))
    }
}
