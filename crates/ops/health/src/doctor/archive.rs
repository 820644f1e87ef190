//! Checks that the cluster has a usable archive, and reports the archive lag (RPO).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use meridian_client::proto::{NodeStatus, ServiceStatus};
use meridian_rpc::figure;

use super::{Findings, Severity, answering};
use crate::status::{figure, services};
use crate::text::utc;

/// By how much the archive lag may exceed the archive's interval before it is a warning, and a
/// problem.
const BEHIND: Duration = Duration::from_secs(30);
const FAR_BEHIND: Duration = Duration::from_secs(300);
/// A shorter retention is over before most mistakes are noticed.
const SHORT_RETENTION: Duration = Duration::from_secs(3_600);
/// Of two archivers that see each other's files, one yields before it has written so many.
const FILES_UNTIL_YIELD: u64 = 10;

fn archivers(nodes: &[NodeStatus]) -> impl Iterator<Item = (&NodeStatus, &ServiceStatus)> {
    services(nodes).filter(|(_, service)| service.role == "archive")
}

/// The lines of `status`: the archive lag, and the notes. Its alarms show the other findings.
pub fn summary(nodes: &[NodeStatus]) -> String {
    let Some(archive) = ArchiveStatus::of(nodes) else {
        return format!("archive lag (RPO): {}", without_archive(nodes));
    };
    let mut found = Findings(Vec::new());
    examine(&mut found, nodes);
    let notes = found
        .0
        .iter()
        .filter(|finding| finding.severity == Severity::Note);
    notes.fold(archive.to_string(), |lines, note| {
        format!("{lines}\nnote: {}", note.what)
    })
}

fn without_archive(nodes: &[NodeStatus]) -> &'static str {
    match answering(nodes).count() == nodes.len() {
        true => "unbounded (the cluster writes no archive)",
        false => "unknown (no node that answers writes an archive)",
    }
}

/// What the best informed archiver reports.
pub struct ArchiveStatus<'a> {
    pub(crate) node: &'a str,
    /// `ready`, or why it is not.
    pub state: &'a str,
    /// The last moment that can be restored; 0 if none is known.
    pub restorable_to: u64,
    pub(crate) loss: Duration,
    interval: Duration,
    /// Whether the last moment may need a damaged file.
    pub(crate) is_damaged: bool,
}

impl<'a> ArchiveStatus<'a> {
    /// `None` if no node that answers archives.
    pub fn of(nodes: &'a [NodeStatus]) -> Option<Self> {
        let (node, service) = archivers(nodes).max_by_key(|(_, service)| {
            [figure::RESTORABLE_TO, figure::WRITING].map(|name| figure(service, name))
        })?;
        Some(Self {
            node: &node.node,
            state: &service.state,
            restorable_to: figure(service, figure::RESTORABLE_TO),
            loss: Duration::from_millis(figure(service, figure::DATA_LOSS_MS)),
            interval: Duration::from_millis(figure(service, figure::INTERVAL_MS)),
            is_damaged: archivers(nodes).any(|(_, service)| figure(service, figure::LATEST_DAMAGED) > 0),
        })
    }

    /// The lag in words.
    pub(crate) fn lag(&self) -> String {
        match self.restorable_to {
            0 => format!("unknown ({} has seen no checkpoint)", self.node),
            _ if self.is_damaged => "unknown (the last moment needs a damaged file)".to_owned(),
            to => format!(
                "{:.1} s (archived up to {}, says {})",
                self.loss.as_secs_f64(),
                utc(to),
                self.node
            ),
        }
    }
}

impl fmt::Display for ArchiveStatus<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "archive lag (RPO): {}", self.lag())
    }
}

pub(super) fn examine(found: &mut Findings, nodes: &[NodeStatus]) {
    let Some(archive) = ArchiveStatus::of(nodes) else {
        return absent(found, nodes);
    };
    behind(found, nodes, &archive);
    split(found, nodes);
    audited(found, nodes);
    weak(found, nodes);
}

fn absent(found: &mut Findings, nodes: &[NodeStatus]) {
    match answering(nodes).find(|node| node.archive_configured) {
        Some(node) => found.add(
            Severity::Problem,
            "archive-not-running",
            format!("the configuration of {} names an archive, but no node that answers writes it", node.node),
            "start or restart the archivers with that configuration, and without leaving their role out of --role",
        ),
        None => found.add(
            Severity::Note,
            "no-archive",
            format!("archive lag (RPO): {}", without_archive(nodes)),
            "replication is no backup; for point-in-time recovery, run: kv-cli archive start URL",
        ),
    }
}

/// Archivers that write to different places. The journal trims what any of them has archived, so
/// the other places get gaps.
fn split(found: &mut Findings, nodes: &[NodeStatus]) {
    let with = |name, least| archivers(nodes).filter(move |(_, service)| figure(service, name) >= least);
    let places: BTreeSet<u64> = with(figure::BEGAN, 1)
        .map(|(_, service)| figure(service, figure::BEGAN))
        .collect();
    if places.len() > 1 || with("written", FILES_UNTIL_YIELD).count() > 1 {
        let names: Vec<&str> = with(figure::BEGAN, 1)
            .map(|(node, _)| node.node.as_str())
            .collect();
        found.add(
            Severity::Problem,
            "archive-split",
            format!(
                "the archivers {} do not all see the same archive",
                names.join(", ")
            ),
            "give all the same configuration, and an object store or a directory that they share",
        );
    }
}

/// What the audit has found. After a takeover, two archivers may report for a moment.
fn audited(found: &mut Findings, nodes: &[NodeStatus]) {
    let Some((node, service)) = archivers(nodes).max_by_key(|(_, service)| figure(service, figure::FAULTS))
    else {
        return;
    };
    let figure = |name| figure(service, name);
    if figure(figure::DAMAGED) > 0 {
        found.add(
            Severity::Problem,
            "archive-damaged",
            format!("files of the archive are damaged or missing: {} has found {}", node.node, figure(figure::DAMAGED)),
            "`kv-cli archive verify` names them; put them back from a copy, or delete them, and for a part its checkpoint or delta",
        );
    }
    if figure(figure::GAPS) > 0 {
        let (from, to) = (
            utc(figure(figure::LAST_GAP_FROM)),
            utc(figure(figure::LAST_GAP_TO)),
        );
        found.add(
            Severity::Warning,
            "archive-gap",
            format!("the archive cannot restore the moments from {from} to {to} (gaps within its retention: {})", figure(figure::GAPS)),
            "files were deleted, or the archive was off for too long; put the files back, or run: kv-cli archive accept-gaps",
        );
    }
    if figure(figure::DIVERGED_AT) > 0 {
        found.add(
            Severity::Problem,
            "archive-diverged",
            format!("the archive has a transaction of {} that the cluster lacks", utc(figure(figure::DIVERGED_AT))),
            "the cluster's disks were put back to older copies, so a restore mixes two histories; keep this archive, and begin \
             another: kv-cli archive start URL",
        );
    }
}

/// Choices that may be deliberate, but make the archive guard against less.
fn weak(found: &mut Findings, nodes: &[NodeStatus]) {
    if let Some((node, _)) = archivers(nodes).find(|(_, service)| figure(service, figure::SHARES_DISK) > 0) {
        found.add(
            Severity::Note,
            "archive-same-disk",
            format!(
                "the archive is on the disk of {}, and would be lost with it",
                node.node
            ),
            "to survive the loss of that machine, archive to an object store or a network file system",
        );
    }
    let keeps = archivers(nodes).map(|(_, service)| Duration::from_millis(figure(service, figure::KEEP_MS)));
    if let Some(keep) = keeps
        .filter(|keep| !keep.is_zero() && *keep < SHORT_RETENTION)
        .min()
    {
        found.add(
            Severity::Note,
            "archive-short",
            format!("the archive keeps only the last {keep:?}"),
            "a mistake that is noticed later cannot be undone; raise `keep`",
        );
    }
}

fn behind(found: &mut Findings, nodes: &[NodeStatus], archive: &ArchiveStatus<'_>) {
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
            figure(service, figure::LOG_BYTES),
            figure(service, figure::ARCHIVE_HOLD_BYTES),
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

    /// The findings for one archiver with each list of figures.
    fn kinds(archivers: &[&[(&str, u64)]]) -> Vec<&'static str> {
        let node = |figures: &&[(&str, u64)]| NodeStatus {
            services: vec![ServiceStatus {
                role: "archive".to_owned(),
                figures: figures
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), *value))
                    .collect(),
                ..ServiceStatus::default()
            }],
            ..NodeStatus::default()
        };
        let mut found = Findings(Vec::new());
        examine(&mut found, &archivers.iter().map(node).collect::<Vec<_>>());
        found.0.iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn archivers_must_see_the_same_archive() {
        let writer: &[_] = &[("began", 1), ("written", 50)];
        // A standby, one of an older version, and one that is about to yield.
        assert!(kinds(&[writer, &[("began", 1)], &[], &[("began", 1), ("written", 1)]]).is_empty());
        assert_eq!(kinds(&[writer, &[("began", 2)]]), ["archive-split"]);
        assert_eq!(kinds(&[writer, writer]), ["archive-split"], "a copied directory");
    }

    #[test]
    fn a_standby_does_not_hide_what_the_writer_has_found() {
        let writer: &[_] = &[("faults", 1), ("damaged", 1), ("restorable_to", 1)];
        assert_eq!(kinds(&[writer, &[("restorable_to", 2)]]), ["archive-damaged"]);
    }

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
