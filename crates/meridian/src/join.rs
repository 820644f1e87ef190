//! `meridian serve --join`: registers a node with a router before its services start.

use std::time::Duration;

use meridian_rpc::internal::MapMember;
use meridian_rpc::internal::joining_client::JoiningClient;
use meridian_rpc::{KvError, Network};
use meridian_types::{Members, NodeName};
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::config::{File, NodeSection, Role};
use crate::error::Error;

/// The router may have to ask several adjudicators that do not answer.
const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

/// Registers the node, and returns the members. Asks until the router agrees or refuses.
pub async fn register(
    network: &Network,
    router: &NodeName,
    file: &File,
    node: &NodeSection,
) -> Result<Members, Error> {
    let network = network.with_voters(&file.with_role(Role::Journal));
    let mut client = JoiningClient::new(network.transport(router));
    let mut logged = String::new();
    loop {
        let why = match timeout(TIMEOUT, client.join(MapMember::from(&node.member()))).await {
            Ok(Ok(answer)) => {
                let members = Members::try_from(answer.into_inner());
                return members.map_err(|error| Error::Usage(format!("{router}: {error}")));
            }
            Ok(Err(status)) => match KvError::from_status(&status) {
                Some(error) if error.is_retryable() => error.to_string(),
                Some(error) => return Err(Error::Usage(format!("{router}: {error}"))),
                None if status.code() == Code::Unimplemented => {
                    return Err(Error::Usage(format!(
                        "{router} is no router, or runs an older program: give --join the address of a router"
                    )));
                }
                None => status.message().to_owned(),
            },
            Err(_) => format!("no answer within {TIMEOUT:?}"),
        };
        if why != logged {
            tracing::warn!(node = %node.name, %router, why, "cannot join yet; trying again");
            logged = why;
        }
        sleep(PAUSE).await;
    }
}
