//! A plan as EXPLAIN shows it, with its expressions as text.

use std::collections::BTreeMap;

use meridian_sql_executor::{ExecutionContext, Measure, Measures, measure_key};
use meridian_sql_ir::catalog::{IndexColumn, definition_text};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::plan::{
    AggregateCall, Estimate, Grouping, Join, KeyBound, KeyMatch, Plan, SortKey, SubPlan, SubPlanKind,
    TableScan,
};
use meridian_sql_optimizer::estimate_operator;
use meridian_sql_pg_catalog::bound_text;
use meridian_sql_types::stack::with_stack;

use super::{partitions, pushdown, titles};
use crate::syntax::quoted;

/// Longer expressions are not shown. Nested subqueries can double their length with each level.
const MAX_TEXT_BYTES: usize = 4 << 10;

/// An operator with its inputs.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// What it is, as in the text form.
    pub(super) title: String,
    /// What it is, as in the JSON form: names and values.
    pub(super) fields: Vec<(&'static str, String)>,
    /// What it has done. `None`: it has not run.
    pub(super) measure: Option<Measure>,
    /// The optimizer's estimate. `None`: it is no operator.
    pub(super) estimate: Option<Estimate>,
    pub(super) inputs: Vec<Node>,
    /// Further lines with their labels.
    pub(super) notes: Vec<(&'static str, String)>,
    /// Its columns, for VERBOSE.
    pub(super) output: Vec<String>,
    /// Its predicates and keys with their labels, for VERBOSE.
    pub(super) details: Vec<(&'static str, String)>,
}

impl Node {
    fn detail(&mut self, label: &'static str, parts: &[String], separator: &str) {
        if !parts.is_empty() {
            self.details.push((label, parts.join(separator)));
        }
    }
}

/// Without `run`, it shows nothing that depends on the values of the statement.
pub(super) fn describe(plan: &Plan, env: &Env, run: Option<&ExecutionContext>, is_verbose: bool) -> Node {
    Describer {
        env,
        run,
        measures: run.and_then(|run| run.measures.as_ref()),
        is_verbose,
        scans: BTreeMap::new(),
        outer: Vec::new(),
    }
    .node(plan)
}

struct Describer<'a> {
    env: &'a Env,
    run: Option<&'a ExecutionContext>,
    measures: Option<&'a Measures>,
    is_verbose: bool,
    /// How often each relation has been read so far.
    scans: BTreeMap<String, usize>,
    /// The columns of the outer rows, the nearest one last.
    outer: Vec<Vec<String>>,
}

impl Describer<'_> {
    fn node(&mut self, plan: &Plan) -> Node {
        let mut inputs: Vec<Node> = Vec::new();
        plan.for_each_input(&mut |input| {
            inputs.push(match (plan, inputs.first()) {
                (Plan::Join(join), Some(left)) if join.is_lateral => self.inside(&left.output, input),
                (Plan::Join(join), Some(left)) if !std::ptr::eq(input, &join.right) => {
                    // A lookup has the names of the input that it replaces.
                    let scans = self.scans.clone();
                    let lookup = self.inside(&left.output, input);
                    self.scans = scans;
                    lookup
                }
                (Plan::Recursive { .. }, Some(_)) => self.inside(&[], input),
                _ => self.node(input),
            });
        });
        let row = match plan {
            Plan::Join(_) => {
                let sides = inputs.first().into_iter().chain(inputs.last());
                sides.flat_map(|input| input.output.clone()).collect()
            }
            Plan::With { .. } => inputs.last().map(|body| body.output.clone()).unwrap_or_default(),
            _ => inputs
                .first()
                .map(|input| input.output.clone())
                .unwrap_or_default(),
        };
        let estimates: Vec<_> = inputs.iter().filter_map(|input| input.estimate).collect();
        let mut node = match titles::operator(plan) {
            Some(node) => Node {
                estimate: Some(estimate_operator(plan, &estimates, Some(self.env))),
                inputs,
                measure: self.measure(measure_key(plan)),
                ..node
            },
            None => inputs.pop().unwrap_or_default(),
        };
        node.output = self.output(plan, &row);
        self.add_details(plan, &row, &mut node);
        if let Some(run) = self.run {
            node.notes.extend(partitions::notes(plan, run, self.env));
        }
        node.notes.extend(pushdown::notes(plan, self.measures));
        for subplan in plan.subplans() {
            let rows = with_stack(|| self.inside(&row, &subplan.plan));
            node.inputs.push(Node {
                measure: rows.measure,
                inputs: vec![rows],
                ..Node::new(subplan_name(subplan))
            });
        }
        node
    }

    fn inside(&mut self, row: &[String], plan: &Plan) -> Node {
        self.outer.push(row.to_vec());
        let node = self.node(plan);
        self.outer.pop();
        node
    }

    fn measure(&self, key: usize) -> Option<Measure> {
        self.measures?.of(key)
    }

    /// The columns of an operator whose expressions are over `row`.
    fn output(&mut self, plan: &Plan, row: &[String]) -> Vec<String> {
        let appended = |columns: Vec<String>| [row.to_vec(), columns].concat();
        match plan {
            Plan::Values(rows) => self.numbered("*VALUES*", rows.first().map_or(0, Vec::len)),
            Plan::Scan(scan) => self.scanned(scan),
            Plan::System(scan) => {
                let relation = scan.relation;
                self.columns(relation.name, relation.columns.iter().map(|(name, _)| *name))
            }
            Plan::Cte(_, width) => self.numbered("cte", *width),
            Plan::Function(scan) | Plan::ProjectSet(_, scan) => {
                appended(self.numbered("function", scan.width()))
            }
            Plan::Project(_, exprs) => self.texts(exprs, row),
            Plan::Aggregate(grouping) => self.grouped(grouping, row),
            Plan::Window(_, calls) => appended(
                calls
                    .iter()
                    .map(|call| self.call(call.function.name, &call.args, row) + " OVER (?)")
                    .collect(),
            ),
            Plan::Modify(modify) if modify.returns_rows => {
                let written = modify.table.columns.iter().map(|column| quoted(&column.name));
                let others = row.iter().skip(modify.table.columns.len()).take(modify.others);
                let is_upsert = matches!(modify.operation, meridian_sql_ir::plan::Operation::Insert(_))
                    && modify.others > 0;
                let mark = is_upsert.then(|| "updated".to_owned());
                written.chain(others.cloned()).chain(mark).collect()
            }
            Plan::Modify(_) => Vec::new(),
            Plan::Join(join) if !join.kind.returns_right() => {
                row.iter().take(join.left_width).cloned().collect()
            }
            Plan::Join(join) if !join.kind.returns_left() => {
                row.iter().skip(join.left_width).cloned().collect()
            }
            _ => row.to_vec(),
        }
    }

    fn aggregated(&self, keys: &[Expr], calls: &[AggregateCall], row: &[String]) -> Vec<String> {
        let mut output = self.texts(keys, row);
        output.extend(calls.iter().map(|call| match call.args.is_empty() {
            true => format!("{}(*)", call.function.name),
            false => self.call(call.function.name, &call.args, row),
        }));
        output
    }

    fn grouped(&self, grouping: &Grouping, row: &[String]) -> Vec<String> {
        let mut output = self.aggregated(&grouping.keys, &grouping.aggregates, row);
        for keys in &grouping.groupings {
            output.push(self.call(
                "GROUPING",
                keys.iter().filter_map(|key| grouping.keys.get(*key)),
                row,
            ));
        }
        output
    }

    fn add_details(&mut self, plan: &Plan, row: &[String], node: &mut Node) {
        match plan {
            Plan::Scan(scan) => self.scan_details(scan, node),
            Plan::PartialAggregate(partial) => {
                node.output = self.scanned(&partial.scan);
                self.scan_details(&partial.scan, node);
                node.output = self.aggregated(&partial.keys, &partial.aggregates, &node.output);
            }
            Plan::System(scan) => {
                let values = scan.lookup.iter().map(|lookup| &lookup.value);
                node.detail("Key Value", &self.texts(values, &[]), "");
            }
            Plan::Filter(_, condition) => node.details.push(("Filter", self.text(condition, row))),
            Plan::OneTimeFilter(_, condition) => {
                node.details.push(("One-Time Filter", self.text(condition, row)))
            }
            Plan::HashLookup(lookup) => {
                let pairs = lookup.keys.iter().zip(&lookup.values);
                let pairs: Vec<_> = pairs
                    .map(|(key, value)| format!("({} = {})", self.text(key, row), self.text(value, &[])))
                    .collect();
                node.detail("Hash Cond", &pairs, " AND ");
            }
            Plan::Join(join) => self.join_details(join, row, node),
            Plan::Sort(_, keys) => {
                let keys: Vec<_> = keys
                    .iter()
                    .map(|key| self.text(&key.expr, row) + direction(key))
                    .collect();
                node.detail("Order By", &keys, ", ");
            }
            _ => {}
        }
    }

    fn join_details(&mut self, join: &Join, row: &[String], node: &mut Node) {
        let (left, right) = row.split_at_checked(join.left_width).unwrap_or_default();
        let pairs: Vec<_> = join
            .keys
            .iter()
            .map(|(a, b)| format!("({} = {})", self.text(a, left), self.text(b, right)))
            .collect();
        node.detail("Hash Cond", &pairs, " AND ");
        node.detail("Join Filter", &self.texts(&join.condition, row), "");
        if let Some(lookup) = &join.lookup {
            node.details.push(("Max Lookups", lookup.max_rows.to_string()));
        }
    }

    fn scan_details(&self, scan: &TableScan, node: &mut Node) {
        let arms = scan
            .union
            .iter()
            .map(|arm| self.bounds(arm, &node.output).join(" AND "));
        match scan.nearest {
            Some(_) => node.detail("Order By", &Vec::from_iter(arms), ""),
            None => node.detail(
                "Index Cond",
                &Vec::from_iter(arms.map(|arm| format!("({arm})"))),
                " OR ",
            ),
        }
        node.detail("Index Cond", &self.bounds(scan, &node.output), " AND ");
        node.detail("Filter", &self.texts(&scan.filter, &node.output), "");
        node.detail("Offset", &self.texts(&scan.offset, &[]), "");
        node.detail("Limit Hint", &self.texts(&scan.limit, &[]), " + ");
    }

    /// The bounds of a scan as predicates. `row`: the names of the table's columns.
    fn bounds(&self, scan: &TableScan, row: &[String]) -> Vec<String> {
        let indexes = [scan.index, 0]
            .into_iter()
            .filter_map(|index| scan.table.indexes.get(index));
        let name = |key: &IndexColumn| {
            let column = scan
                .table
                .position(key.column)
                .and_then(|position| row.get(position));
            let text = column
                .map(String::as_str)
                .or(key.expression.as_deref().map(definition_text));
            text.map_or_else(unnamed, str::to_owned)
        };
        let keys: Vec<String> = indexes.flat_map(|index| &index.columns).map(name).collect();
        let matches = keys.iter().zip(&scan.prefix).map(|(key, wanted)| match wanted {
            KeyMatch::Equal(value) => format!("({key} = {})", self.text(value, &[])),
            KeyMatch::Any(array) => format!("({key} = ANY {})", self.text(array, &[])),
            KeyMatch::Null => format!("({key} IS NULL)"),
        });
        let mut bounds: Vec<_> = matches.collect();
        bounds.extend(scan.searches.iter().filter_map(|search| {
            let (key, value) = (keys.get(search.column)?, self.text(&search.value, &[]));
            let any = if search.is_any { " ANY" } else { "" };
            Some(format!("({key} {}{any} {value})", search.operator))
        }));
        let rest = keys.get(scan.prefix.len()..).unwrap_or_default();
        let (Some(range), Some(key)) = (&scan.range, rest.first()) else {
            return bounds;
        };
        for (end, included, excluded) in [(&range.from, ">=", ">"), (&range.to, "<=", "<")] {
            let Some(KeyBound { values, is_included }) = end else {
                continue;
            };
            let operator = if *is_included { included } else { excluded };
            let (keys, texts) = (rest.get(..values.len()).unwrap_or(rest), self.texts(values, &[]));
            bounds.push(match values.len() {
                1 => format!("({key} {operator} {})", texts.concat()),
                _ => format!("(ROW({}) {operator} ROW({}))", keys.join(", "), texts.join(", ")),
            });
        }
        bounds.extend(
            range
                .starts_with
                .iter()
                .map(|text| format!("({key} ^@ {})", self.text(text, &[]))),
        );
        if bounds.len() == scan.prefix.len() {
            bounds.push(format!("({key} IS NOT NULL)"));
        }
        bounds
    }

    /// The columns of a relation. If the plan reads it again, it gets another name.
    fn columns<'c>(&mut self, relation: &str, columns: impl Iterator<Item = &'c str>) -> Vec<String> {
        let count = self.scans.entry(relation.to_owned()).or_default();
        let name = match *count {
            0 => quoted(relation),
            count => quoted(&format!("{relation}_{count}")),
        };
        *count += 1;
        columns
            .map(|column| format!("{name}.{}", quoted(column)))
            .collect()
    }

    fn scanned(&mut self, scan: &TableScan) -> Vec<String> {
        // A locator does what `ctid` does in the plans of PostgreSQL.
        let names =
            scan.table
                .columns
                .iter()
                .map(|column| match column.is_hidden && scan.table.is_partitioned() {
                    true => "ctid",
                    false => &*column.name,
                });
        self.columns(&scan.table.name, names)
    }

    fn numbered(&mut self, relation: &str, width: usize) -> Vec<String> {
        let names: Vec<String> = (1..=width).map(|number| format!("column{number}")).collect();
        self.columns(relation, names.iter().map(String::as_str))
    }

    fn call<'e>(&self, name: &str, args: impl IntoIterator<Item = &'e Expr>, row: &[String]) -> String {
        format!("{name}({})", self.texts(args, row).join(", "))
    }

    fn texts<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>, row: &[String]) -> Vec<String> {
        exprs.into_iter().map(|expr| self.text(expr, row)).collect()
    }

    fn text(&self, expr: &Expr, row: &[String]) -> String {
        if !self.is_verbose {
            return String::new();
        }
        // To the deparser, all values from elsewhere are columns.
        let (mut expr, mut names) = (expr.clone(), Vec::new());
        expr.replace(&mut |node| {
            let name = match &node.kind {
                Kind::Column(position) => row.get(*position).cloned(),
                Kind::Outer(level, position) => self
                    .outer
                    .iter()
                    .rev()
                    .nth(*level)
                    .and_then(|row| row.get(*position))
                    .cloned(),
                Kind::SubPlan(subplan) => Some(format!("({})", subplan_name(subplan))),
                _ => return None,
            };
            names.push(name.unwrap_or_else(unnamed));
            Some(Expr::column(names.len() - 1, node.ty))
        });
        bound_text(self.env, &names, &expr)
            .filter(|text| text.len() <= MAX_TEXT_BYTES)
            .unwrap_or_else(unnamed)
    }
}

fn unnamed() -> String {
    "?column?".to_owned()
}

fn subplan_name(subplan: &SubPlan) -> &'static str {
    match (&subplan.kind, &subplan.cache) {
        (SubPlanKind::Hashed(_), _) => "Hashed SubPlan",
        (_, Some(_)) => "InitPlan",
        (_, None) => "SubPlan",
    }
}

fn direction(key: &SortKey) -> &'static str {
    match (key.is_descending, key.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    }
}
