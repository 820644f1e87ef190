//! Times to live (TTL) and leases. Their records are reserved keys, and ordinary transactions
//! change them. So they are as durable as the data, and conflicts decide every race:
//!
//! | transaction | checks | writes |
//! |---|---|---|
//! | set a key with a time to live | | the key, its expiry, an entry in a queue |
//! | attach a key to a lease | the grant | the key, its expiry, an attachment |
//! | renew a lease | | its deadline, its entry in a queue |
//! | end a lease | its attachments | its grant, its deadline, its keys |
//! | reap a key | | the key, its expiry |
//!
//! Invariant: an expiry counts only while it has the commit timestamp of its key. Other writes
//! therefore cancel it without knowing of it, and cost nothing more.
//!
//! | module | purpose |
//! |---|---|
//! | `records` | the reserved keys and their values |
//! | `rules` | all decisions, without I/O |
//! | `stored` | reads the records at a snapshot |
//! | `hidden` | keeps them out of scans |
//! | `expire`, `calls` | the operations `Expire` and `Lease` |
//! | `reaper` | deletes what has expired |

mod calls;
mod expire;
mod hidden;
mod reaper;
mod records;
mod rules;
mod stored;

use std::sync::Arc;

use meridian_access::Rights;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::BeginRequest;
use meridian_types::{ClusterVersion, Key, Timestamp};
use tokio::time::Instant;

use crate::buffer::Buffered;
use crate::client::Client;
use crate::commit::CommitOptions;
use crate::execute::RollBack;
use crate::processor::Processor;
use crate::registry::IdPurpose;

pub(crate) use hidden::{all_records, around_records, skip_records};
pub(crate) use reaper::{Wakers, reap};
pub(crate) use records::expiry_key;
use rules::Lease;
use stored::Stored;

/// The cluster version from which keys can expire.
const VERSION: ClusterVersion = ClusterVersion::ELASTIC;

/// Writes in their order.
pub(crate) type Writes = Vec<(Key, Buffered)>;

/// Whether the caller may know of a lease of this user.
fn is_own(rights: &Rights, user: &str) -> bool {
    rights.user() == Some(user) || rights.is_admin()
}

/// A transaction of the server on the records. Dropping it rolls it back.
struct Update<'a> {
    processor: &'a Arc<Processor>,
    txn: RollBack,
    stored: Stored<'a>,
}

impl<'a> Update<'a> {
    /// Begins one that counts for the limits of `client`, but may write every key.
    async fn begin(
        processor: &'a Arc<Processor>,
        client: &Client,
        min_start: Timestamp,
        deadline: Instant,
    ) -> KvResult<Self> {
        let request = BeginRequest {
            min_start: min_start.0,
            ..BeginRequest::default()
        };
        let server = Client {
            rights: Rights::default(),
            ..client.clone()
        };
        let txn = RollBack(processor.begin_as(&request, IdPurpose::Execute, &server)?);
        let at = txn.0.fix_snapshot(processor, deadline).await?;
        Ok(Self {
            processor,
            txn,
            stored: Stored::new(processor, at, deadline),
        })
    }

    async fn commit(&self, writes: Writes) -> KvResult<()> {
        self.txn.0.write_records(writes)?;
        let (options, deadline) = (CommitOptions::default(), self.stored.deadline);
        self.processor
            .commit(&self.txn.0, Vec::new(), options, deadline)
            .await?;
        Ok(())
    }

    /// Ends a lease, and deletes its keys if `rights` allow that. Returns whether nothing of it is
    /// left.
    async fn end_lease(&self, lease: &Lease, rights: &Rights) -> KvResult<bool> {
        // A key that is attached meanwhile would stay for ever.
        self.txn.0.note_read(records::attachments(lease.id))?;
        let keys = self.stored.attached(lease.id, rules::KEYS_PER_ENDING).await?;
        let states = self.stored.states(keys).await?;
        for state in states.iter().filter(|state| state.is_held_by(lease.id)) {
            calls::check_write(rights, &state.key, lease.id)?;
        }
        self.commit(rules::end(lease, &states, self.stored.at)).await?;
        Ok(states.len() < rules::KEYS_PER_ENDING)
    }
}
