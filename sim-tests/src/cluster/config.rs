//! The configuration file of a simulated cluster. No node has a `data_dir`.

use std::fmt::Write;
use std::time::Duration;

use meridian::config::{AgreedSettings, File, KeysSection, Lead, PlacementSettings, ServiceSettings};
use meridian_types::ClusterVersion;

use super::sockets::PORT;
use super::{MAX_CLOCK_ERROR, Role};
use crate::plan::{Plan, Scenario};

/// Limits that a run would never reach at their defaults, by their bits in [`Plan::tight_limits`].
const TIGHT: [fn(&mut ServiceSettings); 13] = [
    |settings| settings.journal.tail_bytes = 512,
    |settings| settings.journal.group_bytes = 256,
    |settings| settings.journal.connection_queue = 2,
    |settings| settings.adjudicator.tail_bytes = 256,
    |settings| settings.adjudicator.append_batch_bytes = 200,
    |settings| settings.adjudicator.max_in_flight_bytes = 2 << 10,
    |settings| settings.adjudicator.queue_requests = 3,
    |settings| settings.adjudicator.idle_after_ms = 200,
    |settings| settings.storage.page_keys = 20,
    |settings| settings.storage.apply_batch_bytes = 100,
    |settings| settings.storage.max_reads = 8,
    |settings| settings.query.batch_requests = 1,
    |settings| settings.query.finished_transactions = 8,
];

/// The file that the first nodes of the plan start with; or that of one node that joins.
pub fn file(plan: &Plan, joining: Option<(String, Vec<Role>)>) -> Result<File, String> {
    let mut text = format!("[cluster]\nid = '{}'\n", uuid::Uuid::nil());
    let mut first = plan.first_nodes();
    if plan.growth.is_some() && joining.is_some() {
        // It names no other node, and no range.
        first.retain(|(_, roles)| roles.contains(&Role::Journal));
        let voters: Vec<String> = first.drain(..).map(|(name, _)| name).collect();
        let _ = writeln!(text, "voters = {voters:?}");
    }
    let is_whole = !first.is_empty();
    for (name, roles) in first.into_iter().chain(joining) {
        let region = plan.regions.of_node(&name);
        let roles: Vec<&str> = roles.into_iter().map(Role::name).collect();
        // Writing to a string does not fail.
        let _ = writeln!(text, "[[node]]\nname = '{name}'\nregion = '{region}'");
        let _ = writeln!(text, "address = '{name}:{PORT}'\nroles = {roles:?}");
    }
    let mut file = File::parse(&text)?;
    file.cluster.version = plan.has_locks.then_some(ClusterVersion::SUPPORTED.0);
    if is_whole {
        file.cluster.ranges = plan.ranges.sections(&plan.regions);
    }
    file.cluster.archive = plan.has_archive().then(|| plan.archive.settings.clone());
    let default_lead = file.cluster.settings.lead;
    file.cluster.settings = agreed(plan);
    if plan.scenario == Some(Scenario::RoundTrips) {
        file.cluster.settings.lead = default_lead;
    }
    for node in &mut file.nodes {
        node.settings = settings(plan);
        if node.has(Role::Storage) {
            let keys = plan.shards.of(&node.name);
            node.storage_keys = KeysSection {
                from: keys.start.to_string(),
                to: keys.end.unwrap_or_default().to_string(),
            };
        }
    }
    Ok(file)
}

fn agreed(plan: &Plan) -> AgreedSettings {
    let measured = Lead::Auto {
        floor_ms: 0,
        ceiling_ms: 250,
    };
    let off = PlacementSettings {
        enabled: false,
        ..PlacementSettings::default()
    };
    AgreedSettings {
        max_clock_error_ms: millis(MAX_CLOCK_ERROR),
        lease_ms: plan.lease_ms,
        lead: plan.lead_ms.map_or(measured, |ms| Lead::Fixed { ms }),
        retention_s: plan.retention().as_secs(),
        balance: plan.balance,
        placement: plan.placing.as_ref().map_or(off, |placing| placing.settings),
    }
}

fn settings(plan: &Plan) -> ServiceSettings {
    let mut settings = ServiceSettings::default();

    let journal = &mut settings.journal;
    journal.segment_bytes = plan.segment_bytes;
    journal.trim_min_age_ms = plan.trim_min_age_ms.unwrap_or(journal.trim_min_age_ms);
    journal.archive_hold_bytes = plan.archive.hold_bytes.unwrap_or(journal.archive_hold_bytes);
    journal.batch_bytes = plan.archive.batch_bytes;
    journal.writer = meridian_journal::Writer::Task;

    let adjudicator = &mut settings.adjudicator;
    adjudicator.read_along_entries = plan.read_along_entries;
    adjudicator.recent_bytes = plan.recent_bytes;
    adjudicator.hand_over_bytes = plan.hand_over_bytes;
    adjudicator.return_after_ms = plan.return_after_ms;

    let storage = &mut settings.storage;
    storage.newest_cache_bytes = plan.newest_cache_bytes;
    storage.checkpoint_interval_ms = millis(plan.checkpoints.0);
    storage.checkpoint_chunk = plan.checkpoints.1;
    storage.checkpoint_writer = meridian_storage::Writer::Task;
    storage.sweep_interval_ms = millis(plan.sweeps.0);
    storage.sweep_chunk = plan.sweeps.1;
    storage.pin_lease_ms = millis(plan.pin_lease());

    settings.query.page_bytes = plan.page_bytes;
    if let Some(placing) = &plan.placing {
        settings.router.replace_after_ms = millis(placing.replace_after);
        // Each survey waits this long for a dead node.
        settings.router.status_timeout_ms = 700;
    }
    if let Some(growth) = plan.growth {
        settings.router.replace_after_ms = millis(growth.replace_after);
    }

    for (bit, tighten) in TIGHT.iter().enumerate() {
        if plan.tight_limits & (1 << bit) != 0 {
            tighten(&mut settings);
        }
    }
    settings
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
