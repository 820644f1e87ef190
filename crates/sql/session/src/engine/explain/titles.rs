//! What EXPLAIN calls each operator.

use meridian_sql_ir::plan::{Join, JoinKind, Operation, Plan, SetOperation, SystemScan, TableScan};

use super::partitions::is_located;
use super::tree::Node;

impl Node {
    pub(super) fn new(kind: &str) -> Self {
        Self::default().titled(kind.to_owned()).with("Node Type", kind)
    }

    fn titled(self, title: String) -> Self {
        Self { title, ..self }
    }

    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.fields.push((name, value.to_owned()));
        self
    }
}

/// The node of an operator, without its inputs. `None`: it is shown as a part of its input.
pub(super) fn operator(plan: &Plan) -> Option<Node> {
    Some(match plan {
        Plan::Project(..) | Plan::Snapshot(_) => return None,
        Plan::Values(rows) if rows.iter().all(Vec::is_empty) => Node::new("Result"),
        Plan::Values(_) | Plan::Input => Node::new("Values Scan"),
        Plan::Scan(table) => scan(table),
        Plan::PartialAggregate(partial) => {
            let node = scan(&partial.scan).with("Partial Mode", "Partial");
            let title = format!("Partial Aggregate of {}", node.title);
            node.titled(title)
        }
        Plan::System(scan) => system_scan(scan),
        Plan::Cte(..) => Node::new("CTE Scan"),
        Plan::Function(_) => Node::new("Function Scan"),
        Plan::ProjectSet(..) => Node::new("ProjectSet"),
        Plan::Filter(..) => Node::new("Filter"),
        Plan::OneTimeFilter(..) => Node::new("Result"),
        Plan::HashLookup(lookup) if lookup.indexed.is_some() => Node::new("Index or Hash Lookup"),
        Plan::HashLookup(_) => Node::new("Hash Lookup"),
        Plan::Join(inner) => join(inner),
        Plan::Aggregate(grouping) if grouping.keys.is_empty() => Node::new("Aggregate"),
        Plan::Aggregate(_) => Node::new("HashAggregate"),
        Plan::Window(..) => Node::new("WindowAgg"),
        Plan::Sort(..) => Node::new("Sort"),
        Plan::Distinct(..) => Node::new("Unique"),
        Plan::FirstGroups(..) => Node::new("First Groups"),
        Plan::Limit(..) => Node::new("Limit"),
        Plan::Set { operation, all, .. } => Node::new(match (operation, all) {
            (SetOperation::Union, true) => "Append",
            (SetOperation::Union, false) => "Union",
            (SetOperation::Intersect, true) => "Intersect All",
            (SetOperation::Intersect, false) => "Intersect",
            (SetOperation::Except, true) => "Except All",
            (SetOperation::Except, false) => "Except",
        }),
        Plan::With { .. } => Node::new("With"),
        Plan::Recursive { .. } => Node::new("Recursive Union"),
        Plan::Lock(..) => Node::new("LockRows"),
        Plan::Modify(modify) => {
            let operation = match modify.operation {
                Operation::Insert(_) => "Insert",
                Operation::Update(_) => "Update",
                Operation::Delete => "Delete",
                Operation::Merge(_) => "Merge",
            };
            Node::new("ModifyTable")
                .titled(format!("{operation} on {}", modify.table.name))
                .with("Operation", operation)
                .with("Relation Name", &modify.table.name)
        }
    })
}

fn join(join: &Join) -> Node {
    let kind = match join.kind {
        JoinKind::Inner => "Inner",
        JoinKind::Left => "Left",
        JoinKind::Right => "Right",
        JoinKind::Full => "Full",
        JoinKind::Semi => "Semi",
        JoinKind::Anti => "Anti",
        JoinKind::RightSemi => "Right Semi",
        JoinKind::RightAnti => "Right Anti",
    };
    // With a lookup, the number of left rows decides while the statement runs.
    let (method, name) = match (join.keys.is_empty(), &join.lookup) {
        (true, Some(_)) => ("Lookup or Nested Loop", "Lookup or Nested Loop"),
        (false, Some(lookup)) if lookup.is_expected => ("Lookup or Hash", "Lookup or Hash Join"),
        (false, Some(_)) => ("Hash or Lookup", "Hash or Lookup Join"),
        (true, None) => ("Nested Loop", "Nested Loop"),
        (false, None) => ("Hash", "Hash Join"),
    };
    let node = Node::new(name).with("Join Type", kind);
    match join.kind {
        JoinKind::Inner => node,
        _ => node.titled(format!("{method} {kind} Join")),
    }
}

fn system_scan(scan: &SystemScan) -> Node {
    let name = scan.relation.name;
    let key = scan
        .lookup
        .as_ref()
        .and_then(|lookup| scan.relation.keys.get(lookup.key));
    let node = match key {
        Some(key) => Node::new("System Lookup")
            .titled(format!("System Lookup using {} on {name}", key.column))
            .with("Key", key.column),
        None => Node::new("System Scan").titled(format!("System Scan on {name}")),
    };
    node.with("Relation Name", name)
}

fn scan(scan: &TableScan) -> Node {
    let table = &scan.table.name;
    let name = |scan: &TableScan| scan.table.indexes.get(scan.index).map(|index| index.name.clone());
    let mut indexes: Vec<String> = match scan.union.as_slice() {
        [] => name(scan).into_iter().collect(),
        arms => arms.iter().filter_map(name).collect(),
    };
    indexes.sort();
    indexes.dedup();
    let index = &indexes.join(", ");
    // The entries of a primary key are the rows, also in partitions.
    let has_rows =
        scan.table.is_partitioned() && scan.table.indexes.get(scan.index).is_some_and(|it| it.is_primary);
    let kind = match scan.union.is_empty() {
        true if scan.is_index_only && !has_rows => "Index Only Scan",
        true => "Index Scan",
        false if scan.nearest.is_some() => "Index Scan",
        false if scan.union.len() == 1 && scan.is_inverted() => "Inverted Index Scan",
        false => "Index Union Scan",
    };
    let (backward, direction) = if scan.is_reverse {
        (" Backward", "Backward")
    } else {
        ("", "Forward")
    };
    let node = match scan.is_bounded() || scan.index > 0 {
        true if is_located(scan) => Node::new("Tid Scan").titled(format!("Tid Scan on {table}")),
        true => Node::new(kind)
            .titled(format!("{kind}{backward} using {index} on {table}"))
            .with("Index Name", index),
        false => Node::new("Seq Scan").titled(format!("Seq Scan{backward} on {table}")),
    };
    node.with("Relation Name", table)
        .with("Scan Direction", direction)
}
