//! Counts the requests within a cluster, from its status and its metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_client::Client;
use meridian_metrics::names;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use crate::Outcome;
use crate::budgets::{Figure, Figures};

/// Records the answers of owners, which the status lacks. It ignores all other metrics, because
/// histograms would allocate.
#[derive(Clone, Default)]
pub struct Requests {
    answers: Arc<AtomicU64>,
}

impl Requests {
    /// Must be called before the cluster starts.
    pub fn install() -> Outcome<Self> {
        let requests = Self::default();
        metrics::set_global_recorder(requests.clone())?;
        Ok(requests)
    }

    /// The requests since the start of the cluster.
    pub async fn totals(&self, client: &Client) -> Outcome<Figures> {
        let mut storage = 0;
        let mut owner = self.answers.load(Ordering::Relaxed);
        let mut journal = 0;
        let status = client.cluster_status().await?;
        for service in status.nodes.iter().flat_map(|node| &node.services) {
            journal += service.ranges.iter().map(|range| range.last_lsn).sum::<u64>();
            if service.role == "storage" {
                let figure = |name: &str| {
                    let found = service.figures.get(name);
                    found.ok_or_else(|| format!("the status of storage lacks the figure {name}"))
                };
                storage += figure("reads")?;
                owner += figure("closes_asked")?;
            }
        }
        Ok(Figures::from([
            (Figure::StorageReads, storage as f64),
            (Figure::OwnerRequests, owner as f64),
            (Figure::JournalRecords, journal as f64),
        ]))
    }
}

impl Recorder for Requests {
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if [names::ADJUDICATOR_ANSWERS.name, names::ADJUDICATOR_LOCKS.name].contains(&key.name()) {
            Counter::from_arc(self.answers.clone())
        } else {
            Counter::noop()
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }

    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
}
