//! Kills and restores the regions and nodes of an embedded cluster, and cuts its links.

use std::sync::Arc;

use meridian_rpc::v1::faults_server::Faults;
use meridian_rpc::v1::{FaultReport, FaultRequest};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::failure::{Failure, Kind};
use crate::logins::Login;

/// What to do, in the words of [`FaultRequest`].
#[derive(Deserialize)]
pub(crate) struct Fault {
    action: String,
    target: Option<String>,
}

impl Fault {
    /// Whether it only asks for the state.
    pub(crate) fn is_question(&self) -> bool {
        matches!(self.action.as_str(), "show" | "")
    }
}

/// Injects one fault at a time: a second restart would find the files of its nodes in use.
pub(crate) struct Injector {
    service: Arc<dyn Faults>,
    turn: Arc<Semaphore>,
}

impl Injector {
    pub(crate) fn new(service: Arc<dyn Faults>) -> Self {
        Self {
            service,
            turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the state of nodes and links afterwards.
    pub(crate) async fn inject(
        &self,
        login: &Login,
        fault: Fault,
        tasks: &TaskTracker,
    ) -> Result<Value, Failure> {
        let is_question = fault.is_question();
        let request = FaultRequest {
            action: fault.action,
            target: fault.target.unwrap_or_default(),
        };
        if let Some(proof) = &login.proof {
            proof.require_admin()?;
            if !is_question {
                proof.record(&format!("fault {} {}", request.action, request.target));
            }
        }
        let turn = match is_question {
            true => None,
            false => self.turn.clone().acquire_owned().await.ok(),
        };
        let service = self.service.clone();
        // A region is not left half killed when the browser goes away.
        let injected = tasks.spawn(async move {
            let _turn = turn;
            service
                .inject(tonic::Request::new(request))
                .await
                .map_err(Failure::from)
        });
        let report = injected.await;
        let report = report.map_err(|error| Failure::new(Kind::Unavailable, error.to_string()))??;
        Ok(shown(report.get_ref()))
    }
}

fn shown(report: &FaultReport) -> Value {
    let nodes = (report.nodes.iter())
        .map(|node| json!({ "node": node.node, "region": node.region, "is_running": node.running }));
    let links = report.links.iter().map(|link| {
        let delay_ms = link.delay_ns as f64 / 1e6;
        json!({ "from": link.from, "to": link.to, "delay_ms": delay_ms, "is_cut": link.cut })
    });
    json!({ "nodes": Vec::from_iter(nodes), "links": Vec::from_iter(links) })
}
