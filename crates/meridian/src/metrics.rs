//! Publishes the metrics of a process for Prometheus at `GET /metrics`.
//!
//! The services count some metrics themselves; the others are read from their status at each scrape
//! (`scrape`). `meridian_metrics::names` lists all of them. Only `serve` installs a recorder, so
//! embedded clusters and simulations count nothing.

mod http;
mod scrape;
mod sql;

use std::time::Duration;

use meridian_metrics::{Family, Kind, names};
use meridian_rpc::activity::Activity;
use metrics::Recorder;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::config::NodeSection;
use crate::error::Error;
use crate::security::Security;
use crate::status::NodeReport;

/// How often the samples of histograms are aggregated, so that they do not pile up between scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The metrics of this process, before they are published.
pub struct Metrics {
    labels: Labels,
    counted: PrometheusHandle,
    socket: TcpListener,
    /// Lets the upkeep rest while the process is quiescent.
    pub(crate) activity: Option<Activity>,
}

/// The labels of every series.
#[derive(Clone, Debug)]
struct Labels {
    node: String,
    region: String,
}

impl Metrics {
    /// Binds the address and installs the recorder. Works once per process.
    pub async fn listen(node: &NodeSection, address: &str) -> Result<Self, Error> {
        let listen_error = Error::listen(address);
        let socket = TcpListener::bind(address).await.map_err(listen_error)?;
        let labels = Labels {
            node: node.name.clone(),
            region: node.region.clone(),
        };
        let recorder = labels.recorder().map_err(unfit)?;
        let counted = recorder.handle();
        metrics::set_global_recorder(recorder)
            .map_err(|_| Error::Usage("this process already publishes the metrics of a node".to_owned()))?;
        tracing::info!(node = %node.name, address, "metrics");
        Ok(Self {
            labels,
            counted,
            socket,
            activity: None,
        })
    }

    /// Serves the metrics until the returned guard is dropped. With `security`, only over TLS and
    /// to users who may read them.
    pub fn publish(self, report: NodeReport, security: Option<Security>) -> DropGuard {
        let stop = CancellationToken::new();
        let counted = self.counted.clone();
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            loop {
                match &self.activity {
                    Some(activity) => activity.sleep(UPKEEP_INTERVAL).await,
                    None => tokio::time::sleep(UPKEEP_INTERVAL).await,
                }
                counted.run_upkeep();
            }
        }));
        let text = move || {
            let shown = scrape::status(&self.labels, &report.report());
            shown.map(|shown| self.counted.render() + &shown).map_err(unfit)
        };
        tokio::spawn(
            stop.clone()
                .run_until_cancelled_owned(http::serve(self.socket, text, security)),
        );
        stop.drop_guard()
    }
}

impl Labels {
    /// Creates a recorder that knows the help text and the buckets of each metric.
    fn recorder(&self) -> Result<metrics_exporter_prometheus::PrometheusRecorder, BuildError> {
        let mut builder = PrometheusBuilder::new()
            .add_global_label("node", &self.node)
            .add_global_label("region", &self.region);
        for family in names::ALL {
            if let Kind::Histogram(bounds) = family.kind {
                builder = builder.set_buckets_for_metric(Matcher::Full(family.name.to_owned()), bounds)?;
            }
        }
        let recorder = builder.build_recorder();
        for family in names::ALL {
            describe(&recorder, family);
        }
        Ok(recorder)
    }
}

fn describe(recorder: &impl Recorder, family: &Family) {
    let (name, help) = (family.name.into(), family.help.into());
    match family.kind {
        Kind::Counter => recorder.describe_counter(name, None, help),
        Kind::Gauge => recorder.describe_gauge(name, None, help),
        Kind::Histogram(_) => recorder.describe_histogram(name, None, help),
    }
}

/// This cannot happen: all histograms have buckets.
fn unfit(error: BuildError) -> Error {
    Error::Usage(format!("metrics cannot be recorded: {error}"))
}
