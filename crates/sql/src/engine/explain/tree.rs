//! A plan as EXPLAIN shows it: only the steps that matter to readers.

use std::cell::RefCell;
use std::collections::HashMap;

use meridian_sql_executor::{Measure, Measures, measure_key};
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::{Join, JoinKind, Operation, Plan, SetOperation, TableScan};
use crate::syntax::quoted;
use crate::system::bound_text;

/// A step with its inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    /// What it is, as in the text form.
    pub(super) title: String,
    /// What it is, as in the JSON form: names and values.
    pub(super) fields: Vec<(&'static str, String)>,
    /// What it has done. `None`: it has not run.
    pub(super) measure: Option<Measure>,
    pub(super) inputs: Vec<Node>,
    /// Its columns, for VERBOSE.
    pub(super) output: Vec<String>,
}

/// What the nodes of a plan show.
pub(super) struct Shown<'a> {
    pub(super) env: &'a Env,
    pub(super) measures: Option<&'a Measures>,
    /// How often each table is read so far.
    pub(super) scans: RefCell<HashMap<String, usize>>,
}

impl Shown<'_> {
    /// The columns of a relation. If the plan reads it again, it gets another name.
    fn columns<'c>(&self, relation: &str, columns: impl Iterator<Item = &'c str>) -> Vec<String> {
        let mut scans = self.scans.borrow_mut();
        let count = scans.entry(relation.to_owned()).or_default();
        let name = match *count {
            0 => quoted(relation),
            count => quoted(&format!("{relation}_{count}")),
        };
        *count += 1;
        columns
            .map(|column| format!("{name}.{}", quoted(column)))
            .collect()
    }

    fn texts<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>, input: &[String]) -> Vec<String> {
        let text = |expr: &Expr| bound_text(self.env, input, expr).unwrap_or_else(|| "?column?".to_owned());
        exprs.into_iter().map(text).collect()
    }

    /// The columns of a step, whose inputs are known.
    fn output(&self, plan: &Plan, node: &Node) -> Vec<String> {
        let of = |input: Option<&Node>| input.map_or_else(Vec::new, |input| input.output.clone());
        let numbered = |relation: &str, width: usize| {
            let names: Vec<String> = (1..=width).map(|number| format!("column{number}")).collect();
            self.columns(relation, names.iter().map(String::as_str))
        };
        match plan {
            Plan::Values(rows) => numbered("*VALUES*", rows.first().map_or(0, Vec::len)),
            Plan::Scan(scan) => {
                let columns = scan.table.columns.iter().map(|column| column.name.as_str());
                self.columns(&scan.table.name, columns)
            }
            Plan::System(relation) => {
                self.columns(relation.name, relation.columns.iter().map(|(name, _)| *name))
            }
            Plan::Function(scan) => numbered("function", scan.width()),
            Plan::Cte(_, width) => numbered("cte", *width),
            Plan::Join(_) => [of(node.inputs.first()), of(node.inputs.last())].concat(),
            Plan::Aggregate(grouping) => {
                let mut output = self.texts(&grouping.keys, &of(node.inputs.first()));
                for call in &grouping.aggregates {
                    let args = self.texts(&call.args, &of(node.inputs.first())).join(", ");
                    output.push(format!("{}({args})", call.function.name));
                }
                output
            }
            Plan::With { .. } => of(node.inputs.last()),
            Plan::Modify(_) => Vec::new(),
            _ => of(node.inputs.first()),
        }
    }
}

impl Node {
    fn new(title: impl Into<String>, inputs: Vec<Self>) -> Self {
        let title = title.into();
        Self {
            fields: vec![("Node Type", title.clone())],
            title,
            measure: None,
            inputs,
            output: Vec::new(),
        }
    }

    fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.fields.push((name, value.into()));
        self
    }
}

/// The node of a plan, with those of its inputs.
pub(super) fn node(plan: &Plan, shown: &Shown<'_>) -> Node {
    let one = |input: &Plan| vec![node(input, shown)];
    let mut found = match plan {
        // It only computes columns.
        Plan::Project(input, exprs) => {
            let mut found = node(input, shown);
            found.output = shown.texts(exprs, &found.output);
            return found;
        }
        Plan::Values(rows) if rows.iter().all(Vec::is_empty) => Node::new("Result", Vec::new()),
        Plan::Values(_) => Node::new("Values Scan", Vec::new()),
        Plan::Scan(table) => scan(table),
        Plan::System(relation) => {
            let mut node = Node::new("System Scan", Vec::new()).with("Relation Name", relation.name);
            node.title = format!("System Scan on {}", relation.name);
            node
        }
        Plan::Function(_) => Node::new("Function Scan", Vec::new()),
        Plan::Filter(input, _) => Node::new("Filter", one(input)),
        Plan::Apply(input, subqueries) => {
            let inner = subqueries.iter().map(|subquery| node(&subquery.plan, shown));
            Node::new(
                "Subqueries",
                std::iter::once(node(input, shown)).chain(inner).collect(),
            )
        }
        Plan::Join(inner) => join(inner, shown),
        Plan::Aggregate(grouping) => match grouping.keys.is_empty() {
            true => Node::new("Aggregate", one(&grouping.input)),
            false => Node::new("HashAggregate", one(&grouping.input)),
        },
        Plan::Window(input, _) => Node::new("WindowAgg", one(input)),
        Plan::Sort { input, .. } => Node::new("Sort", one(input)),
        Plan::Distinct(input, _) => Node::new("Unique", one(input)),
        Plan::Limit {
            input,
            offset: None,
            limit: None,
            ..
        } => Node::new("Subquery Scan", one(input)),
        Plan::Limit { input, .. } => Node::new("Limit", one(input)),
        Plan::Set {
            operation,
            all,
            inputs,
        } => {
            let title = match (operation, all) {
                (SetOperation::Union, true) => "Append",
                (SetOperation::Union, false) => "Union",
                (SetOperation::Intersect, true) => "Intersect All",
                (SetOperation::Intersect, false) => "Intersect",
                (SetOperation::Except, true) => "Except All",
                (SetOperation::Except, false) => "Except",
            };
            Node::new(title, inputs.iter().map(|input| node(input, shown)).collect())
        }
        Plan::With { query, body, .. } => Node::new("With", vec![node(query, shown), node(body, shown)]),
        Plan::Recursive { first, step, .. } => {
            Node::new("Recursive Union", vec![node(first, shown), node(step, shown)])
        }
        Plan::Cte(..) => Node::new("CTE Scan", Vec::new()),
        Plan::Lock(input, _) => Node::new("LockRows", one(input)),
        Plan::Modify(modify) => {
            let (operation, input) = match &modify.operation {
                Operation::Insert { input, .. } => ("Insert", input),
                Operation::Update { input, .. } => ("Update", input),
                Operation::Delete { input } => ("Delete", input),
            };
            let mut node = Node::new("ModifyTable", one(input))
                .with("Operation", operation)
                .with("Relation Name", &*modify.table.name);
            node.title = format!("{operation} on {}", modify.table.name);
            node
        }
    };
    found.measure = shown.measures.and_then(|measures| measures.of(measure_key(plan)));
    found.output = shown.output(plan, &found);
    found
}

fn join(join: &Join, shown: &Shown<'_>) -> Node {
    let kind = match join.kind {
        JoinKind::Inner => "Inner",
        JoinKind::Left => "Left",
        JoinKind::Right => "Right",
        JoinKind::Full => "Full",
    };
    let mut inputs = vec![node(&join.left, shown)];
    if let Some(lookup) = &join.lookup {
        let mut found = scan(lookup);
        found.measure = shown
            .measures
            .and_then(|measures| measures.of(measure_key(lookup)));
        inputs.push(found);
    }
    inputs.push(node(&join.right, shown));
    // With a lookup, the number of left rows decides while the statement runs.
    let method = match (join.is_lateral || join.keys.is_empty(), &join.lookup) {
        (_, Some(_)) => "Lookup or Hash",
        (true, None) => "Nested Loop",
        (false, None) => "Hash",
    };
    let title = match (method, join.kind) {
        ("Nested Loop", JoinKind::Inner) => method.to_owned(),
        (_, JoinKind::Inner) => format!("{method} Join"),
        _ => format!("{method} {kind} Join"),
    };
    let name = if method == "Nested Loop" {
        method.to_owned()
    } else {
        format!("{method} Join")
    };
    Node {
        title,
        ..Node::new(name, inputs).with("Join Type", kind)
    }
}

fn scan(scan: &TableScan) -> Node {
    let index = scan.table.indexes.get(scan.index);
    let index = index.map_or("", |index| &index.name);
    let is_bounded = !scan.equal.is_empty() || scan.any.is_some() || scan.from.is_some() || scan.to.is_some();
    let backwards = if scan.is_reverse { " Backward" } else { "" };
    let table = &scan.table.name;
    let direction = if scan.is_reverse { "Backward" } else { "Forward" };
    let mut node = match is_bounded || scan.index > 0 {
        true => Node {
            title: format!("Index Scan{backwards} using {index} on {table}"),
            ..Node::new("Index Scan", Vec::new()).with("Index Name", index)
        },
        false => Node {
            title: format!("Seq Scan{backwards} on {table}"),
            ..Node::new("Seq Scan", Vec::new())
        },
    };
    node = node.with("Relation Name", &**table);
    node.with("Scan Direction", direction)
}
