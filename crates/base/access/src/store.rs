//! Reads and changes the stored catalogue, through the query processors like any transaction.

use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::timeout::in_time;
use meridian_rpc::v1::change_access_request::Change;
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::precondition::Test;
use meridian_rpc::v1::{ExecuteRequest, ExecuteResponse, GetResponse, Mutation, Precondition};
use meridian_rpc::{KvError, Network};
use meridian_types::{NodeName, Timestamp};
use rand::Rng;

use crate::catalogue::{Catalogue, NewKey, RECORD_KEY};

const READ_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Changes are rare, so two rarely conflict.
const MAX_ATTEMPTS: u32 = 20;
const TOKEN_KEY_BYTES: usize = 32;

impl NewKey {
    /// A key of random bytes.
    pub fn random(is_private: bool) -> Self {
        let mut bytes = [0; TOKEN_KEY_BYTES];
        rand::rng().fill_bytes(&mut bytes);
        Self {
            bytes: Bytes::copy_from_slice(&bytes),
            is_private,
        }
    }
}

/// The stored catalogue.
#[derive(Clone)]
pub(crate) struct Store {
    network: Network,
    /// The configured query processors, the nearest first.
    queries: Vec<NodeName>,
}

/// A catalogue and the timestamp under which it is stored; 0: it is not stored yet.
pub(crate) struct Stored {
    pub(crate) catalogue: Catalogue,
    pub(crate) timestamp: u64,
}

impl Store {
    pub(crate) fn new(network: Network, queries: Vec<NodeName>) -> Self {
        Self { network, queries }
    }

    /// Reads the catalogue. `None` if it is still the one of this timestamp.
    pub(crate) async fn read(&self, known: Option<u64>) -> KvResult<Option<Stored>> {
        if let Some(timestamp) = known {
            let unchanged = ExecuteRequest {
                preconditions: vec![is_at(timestamp)],
                ..ExecuteRequest::default()
            };
            match self.execute(unchanged, READ_TIMEOUT).await {
                Ok(_) => return Ok(None),
                Err(KvError::PreconditionFailed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let read = ExecuteRequest {
            reads: vec![Bytes::from_static(RECORD_KEY)],
            ..ExecuteRequest::default()
        };
        let found = self.execute(read, READ_TIMEOUT).await?.values.into_iter().next();
        let GetResponse { value, timestamp, .. } = found.unwrap_or_default();
        let catalogue = Catalogue::decode(value)?;
        Ok(Some(Stored { catalogue, timestamp }))
    }

    /// Changes the catalogue, and returns the new one. `check` decides by the current catalogue
    /// whether the caller may do this.
    pub(crate) async fn change(
        &self,
        change: Option<&Change>,
        is_private: bool,
        now: Timestamp,
        check: impl Fn(&Catalogue) -> KvResult<()>,
    ) -> KvResult<Catalogue> {
        let key = NewKey::random(is_private);
        let mut last = KvError::unavailable("the users were not read");
        for _ in 0..MAX_ATTEMPTS {
            let Some(Stored { catalogue, timestamp }) = self.read(None).await? else {
                continue;
            };
            check(&catalogue)?;
            let (changed, record) = catalogue.changed_at(change.cloned(), key.clone(), now)?;
            let write = ExecuteRequest {
                preconditions: vec![is_at(timestamp)],
                mutations: vec![Mutation {
                    key: Bytes::from_static(RECORD_KEY),
                    value: Some(record),
                }],
                ..ExecuteRequest::default()
            };
            match self.execute(write, WRITE_TIMEOUT).await {
                Ok(_) => return Ok(changed),
                Err(error @ (KvError::PreconditionFailed { .. } | KvError::Conflict { .. })) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(KvError::unavailable(format!(
            "others change the users all the time: {last}"
        )))
    }

    /// Runs a transaction at the first query processor that answers. Only a transaction that was
    /// certainly not applied is tried again.
    async fn execute(&self, request: ExecuteRequest, max_wait: Duration) -> KvResult<ExecuteResponse> {
        let mut last = KvError::unavailable("no query processor is configured");
        for query in &self.network.nearest(meridian_types::Role::Query, &self.queries) {
            let mut client = KvClient::new(self.network.transport(query))
                .max_decoding_message_size(meridian_types::limits::MAX_MESSAGE_BYTES);
            let status = match in_time(max_wait, client.execute(request.clone())).await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => status,
            };
            last = match KvError::from_status(&status) {
                Some(error @ (KvError::Unavailable { .. } | KvError::Overloaded { .. })) => error,
                Some(error) => return Err(error),
                None if request.mutations.is_empty() => {
                    KvError::unavailable(format!("{query}: {}", status.message()))
                }
                None => {
                    return Err(KvError::DeadlineExceeded {
                        waiting_for: format!(
                            "{query} changed the users ({}); list them, and repeat the change if it is missing",
                            status.message()
                        ),
                    });
                }
            };
        }
        Err(last)
    }
}

/// Holds while the record is the one of this timestamp.
fn is_at(timestamp: u64) -> Precondition {
    Precondition {
        key: Bytes::from_static(RECORD_KEY),
        test: Some(match timestamp {
            0 => Test::Exists(false),
            _ => Test::TimestampEquals(timestamp),
        }),
    }
}
