//! Lets a router check the cluster against its invariants, and dismiss an alarm about them.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::v1::lost_commits_client::LostCommitsClient;
use meridian_rpc::v1::verifier_client::VerifierClient;
use meridian_rpc::v1::{DismissRequest, VerifyRequest, VerifyResponse};
use meridian_types::limits::MAX_MESSAGE_BYTES;
use tokio::time::timeout;
use tonic::{Code, Streaming};

use crate::client::Client;
use crate::error::Result;
use crate::session::describe;

/// A router that is alive sends something much more often.
const SILENCE: Duration = Duration::from_secs(15);

/// A running verification. Dropping it ends that.
#[derive(Debug)]
pub struct Verification(Streaming<VerifyResponse>);

impl Client {
    /// Starts the checks of `kv-cli verify` at the first router that answers.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the user is no administrator, or the router runs an older program.
    pub async fn verify(&self, request: VerifyRequest) -> Result<Verification> {
        let request = &request;
        let answer = self.call_endpoints("starting the verification", async |transport| {
            let mut verifier = VerifierClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES);
            let answer = verifier.verify(request.clone()).await;
            answer.map_err(|status| match status.code() {
                Code::Unimplemented => {
                    KvError::invalid("the router runs an older program, which cannot verify: upgrade it")
                        .into()
                }
                _ => status,
            })
        });
        answer.await.map(Verification)
    }

    /// Ends the alarm about a journal node that holds commits which the cluster has lost. It
    /// deletes none of them.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if there never was such an alarm, or the user is no administrator.
    pub async fn dismiss_lost_commits(&self, node: &str) -> Result<()> {
        let request = &DismissRequest {
            node: node.to_owned(),
        };
        let answer = self.call_endpoints("dismissing the alarm", async |transport| {
            LostCommitsClient::new(transport).dismiss(request.clone()).await
        });
        answer.await.map(drop)
    }
}

impl Verification {
    /// The next step of one of the checks. `None`: all have ended.
    ///
    /// # Errors
    /// If the router is lost. A new request with the last positions continues the checks.
    pub async fn step(&mut self) -> Result<Option<VerifyResponse>> {
        let error = match timeout(SILENCE, self.0.message()).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(status)) => KvError::from_status(&status).unwrap_or_else(|| {
                KvError::unavailable(format!("the router was lost: {}", describe(&status)))
            }),
            Err(_) => KvError::unavailable(format!("the router has sent nothing for {SILENCE:?}")),
        };
        Err(error.into())
    }
}
