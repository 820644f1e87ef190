//! Checks how much would be lost if the whole cluster burned now.

use std::fmt;
use std::time::Duration;

use meridian_client::proto::{NodeStatus, ServiceStatus};

use super::{Findings, Severity};
use crate::status::services;
use crate::text::utc;

/// By how much the loss may exceed the archive's interval before it is a warning, and a problem.
const BEHIND: Duration = Duration::from_secs(30);
const FAR_BEHIND: Duration = Duration::from_secs(300);

/// What the best informed archiver reports.
pub(crate) struct ArchiveStatus<'a> {
    node: &'a str,
    pub state: &'a str,
    /// The last moment that can be restored; 0 if none is known.
    pub restorable_to: u64,
    loss: Duration,
    interval: Duration,
}

fn figure(service: &ServiceStatus, name: &str) -> u64 {
    service.figures.get(name).copied().unwrap_or_default()
}

impl<'a> ArchiveStatus<'a> {
    /// `None` if no node that answers archives.
    pub fn of(nodes: &'a [NodeStatus]) -> Option<Self> {
        let archivers = services(nodes).filter(|(_, service)| service.role == "archive");
        let (node, service) = archivers
            .max_by_key(|(_, service)| ["restorable_to", "writing"].map(|name| figure(service, name)))?;
        Some(Self {
            node: &node.node,
            state: &service.state,
            restorable_to: figure(service, "restorable_to"),
            loss: Duration::from_millis(figure(service, "data_loss_ms")),
            interval: Duration::from_millis(figure(service, "interval_ms")),
        })
    }
}

impl fmt::Display for ArchiveStatus<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("data loss if everything burned now: ")?;
        match self.restorable_to {
            0 => write!(f, "perhaps all ({} has seen no checkpoint)", self.node),
            to => write!(
                f,
                "{:.1} s (archived up to {}, says {})",
                self.loss.as_secs_f64(),
                utc(to),
                self.node
            ),
        }
    }
}

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let Some(archive) = ArchiveStatus::of(nodes) else {
        return;
    };
    let severity = match archive.loss.saturating_sub(archive.interval) {
        late if late > FAR_BEHIND => Severity::Problem,
        late if late > BEHIND => Severity::Warning,
        _ => return,
    };
    found.add(
        severity,
        "archive-behind",
        archive.to_string(),
        "`kv-cli status` shows the cause as the state of the archivers; they catch up by themselves when it is gone",
    );
    for (node, service) in services(nodes) {
        let (held, limit) = (
            figure(service, "log_bytes"),
            figure(service, "archive_hold_bytes"),
        );
        if limit > 0 && held > limit / 2 {
            found.add(
                Severity::Problem,
                "archive-hold",
                format!("the log of {} has {} MiB; beyond {} MiB it drops transactions that are not archived", node.node, held >> 20, limit >> 20),
                "repair the archive, or raise archive_hold_bytes in [node.settings.journal] if the disk has room",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archiver_that_knows_most_decides_the_alarms() {
        let service = |role: &str, figures: [(&str, u64); 2]| ServiceStatus {
            role: role.to_owned(),
            figures: figures.map(|(name, value)| (name.to_owned(), value)).into(),
            ..ServiceStatus::default()
        };
        let alarms = |loss_ms, log_bytes| {
            let services = vec![
                service("archive", [("restorable_to", 2), ("data_loss_ms", loss_ms)]),
                service("archive", [("restorable_to", 1), ("data_loss_ms", 900_000)]),
                service("journal", [("log_bytes", log_bytes), ("archive_hold_bytes", 100)]),
            ];
            let mut found = Findings(Vec::new());
            examine(
                &mut found,
                &[NodeStatus {
                    services,
                    ..NodeStatus::default()
                }],
            );
            found
                .0
                .iter()
                .map(|finding| format!("{} {}", finding.severity, finding.kind))
                .collect::<Vec<_>>()
        };
        assert!(alarms(2_000, 99).is_empty());
        assert_eq!(alarms(40_000, 10), ["warning archive-behind"]);
        assert_eq!(
            alarms(400_000, 60),
            ["problem archive-behind", "problem archive-hold"]
        );
    }
}
