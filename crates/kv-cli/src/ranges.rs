//! `ranges`: prints the key ranges with their owners and their load, and how far each region lags.

use std::collections::BTreeMap;
use std::io;

use meridian_client::proto::{ClusterStatusResponse, NodeStatus};
use meridian_health::ranges::{View, best_views, drained};
use meridian_health::status::services;

use crate::key_names::KeyNames;
use crate::output::{Format, Printer};
use crate::status::range_json;
use crate::text::{escape, utc};

/// Prints the key ranges, one line each. A range without an owner is shown with the node that will
/// take it. Ranges that a split or merge has replaced are left out.
pub fn print(printer: &mut Printer, mut status: ClusterStatusResponse, names: &KeyNames) -> io::Result<()> {
    status.nodes.sort_by(|a, b| a.node.cmp(&b.node));
    let views = best_views(&status.nodes);
    if printer.format() != Format::Json {
        // Scripts get the keys themselves.
        let show = |key: &[u8]| match printer.format() {
            Format::Table => names.show(key),
            _ => escape(key),
        };
        let rows = views.iter().map(|view| view_row(&status.nodes, view, &show));
        let rows: Vec<_> = rows.collect();
        printer.columns(None, &VIEW_COLUMNS, &rows)?;
        if printer.format() != Format::Table {
            return Ok(());
        }
        let drained = drained(&status.nodes).into_iter();
        let rows: Vec<_> = drained.map(|region| vec![region.to_owned()]).collect();
        printer.section("drained regions", &["region"], &rows)?;
        return print_balancer_log(printer, &status.nodes, names);
    }
    for View { node, range } in views {
        let mut object = range_json(range);
        object["node"] = node.node.clone().into();
        object["region"] = node.region.clone().into();
        for (field, key) in [("start_name", &range.start), ("end_name", &range.end)] {
            if let Some(name) = names.name(key) {
                object[field] = name.into();
            }
        }
        printer.json(object)?;
    }
    Ok(())
}

fn print_balancer_log(printer: &mut Printer, nodes: &[NodeStatus], names: &KeyNames) -> io::Result<()> {
    let logs = services(nodes).map(|(_, service)| &service.balancer_log);
    let newest = logs.max_by_key(|log| log.last().map(|note| note.at));
    let rows: Vec<_> = newest
        .into_iter()
        .flatten()
        .map(|note| vec![utc(note.at), names.in_reason(&note.reason, nodes)])
        .collect();
    printer.section("automatic changes", &["time", "change"], &rows)
}

const VIEW_COLUMNS: [&str; 13] = [
    "range",
    "from",
    "to",
    "stream",
    "owner",
    "region",
    "epoch",
    "lsn",
    "lead",
    "journals behind",
    "storage behind",
    "commits/s",
    "pinned",
];

fn view_row(
    nodes: &[NodeStatus],
    View { node, range }: &View<'_>,
    show: &dyn Fn(&[u8]) -> String,
) -> Vec<String> {
    let is_owned = range.role == "owner";
    let behind = |lsn: u64| range.last_lsn.saturating_sub(lsn);
    let region_of = |name: &str| {
        let found = nodes.iter().find(|node| node.node == name);
        found.map_or("?", |node| node.region.as_str())
    };
    // For each region the node that is furthest behind.
    let mut journals: BTreeMap<&str, u64> = BTreeMap::new();
    for (journal, lsn) in &range.replicas {
        let worst = journals.entry(region_of(journal)).or_default();
        *worst = behind(*lsn).max(*worst);
    }
    let mut stores: BTreeMap<&str, u64> = BTreeMap::new();
    for (store, service) in services(nodes) {
        let applied = service
            .applied
            .iter()
            .filter(|applied| applied.stream == range.stream);
        for applied in applied {
            let worst = stores.entry(&store.region).or_default();
            *worst = range
                .committed_lsn
                .saturating_sub(applied.applied_lsn)
                .max(*worst);
        }
    }
    let shown = |lags: BTreeMap<&str, u64>| {
        let each: Vec<_> = lags
            .iter()
            .map(|(region, lag)| format!("{region}:{lag}"))
            .collect();
        if is_owned { each.join(" ") } else { "-".to_owned() }
    };
    vec![
        range.range.to_string(),
        show(&range.start),
        show(&range.end),
        range.stream.to_string(),
        match range.role.as_str() {
            "owner" => node.node.clone(),
            "standby" => format!("{} (when used)", node.node),
            role => format!("{} ({role})", node.node),
        },
        node.region.clone(),
        range.epoch.to_string(),
        range.last_lsn.to_string(),
        format!("{:.1} ms", range.lead_ns as f64 / 1e6),
        shown(journals),
        shown(stores),
        shown(
            range
                .load
                .iter()
                .map(|(region, rate)| (region.as_str(), *rate))
                .collect(),
        ),
        if range.pinned { "yes" } else { "" }.to_owned(),
    ]
}
