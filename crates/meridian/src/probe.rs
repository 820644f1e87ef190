//! Asks a running node for its health: `meridian health`, for the health checks of containers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::Encryption;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::config::Loaded;
use crate::error::Error;
use crate::health::DISK;
use crate::security::node_tls;

/// A node that does not answer in this time counts as not ready.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the node, at its configured address or at `at`, about `service` (`ready`, `live`, `disk`
/// or a role). Warns on standard error of a full disk, whatever the service.
///
/// # Errors
/// If the node does not answer within two seconds, is not ready, or has no such service.
pub async fn ask(config: &Path, node: &str, at: Option<&str>, service: &str) -> Result<(), Error> {
    let loaded = Loaded::read(config)?;
    let address = at.unwrap_or(&loaded.file.node(node)?.address).to_owned();
    let failed = |what: String| Error::Usage(format!("{node} at {address}: {what}"));
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.map_err(|error| failed(format!("not an address: {error}")))?;
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    let tls = loaded.file.cluster.tls.as_ref();
    let tls = tls
        .map(|section| node_tls(&loaded.file, section, node))
        .transpose()?;
    let asked = async {
        let channel = match tls {
            Some(tls) => {
                let (tls, is_required) = (Arc::new(tls), false);
                Encryption::Node { tls, is_required }.channel(&endpoint)
            }
            None => {
                let channel = endpoint.connect().await;
                channel.map_err(|error| failed(format!("cannot be reached: {error}")))?
            }
        };
        let mut client = HealthClient::new(channel);
        // An older program does not know this service.
        let disk = client
            .check(HealthCheckRequest {
                service: DISK.to_owned(),
            })
            .await;
        if disk.is_ok_and(|disk| disk.get_ref().status() == ServingStatus::NotServing) {
            eprintln!("warning: the disk of {node} is full: delete data, or enlarge it");
        }
        let answer = client.check(request).await;
        answer.map_err(|status| failed(status.message().to_owned()))
    };
    let answer = tokio::time::timeout(TIMEOUT, asked).await;
    let answer = answer.map_err(|_| failed(format!("no answer within {} s", TIMEOUT.as_secs())))??;
    match answer.into_inner().status() {
        ServingStatus::Serving => Ok(()),
        status => Err(failed(format!("{service}: {}", status.as_str_name()))),
    }
}
