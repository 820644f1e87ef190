//! The notifications of a transaction that do not fit into its commit.
//!
//! They are [staged](Workspace::stage_parts) before it, as values like those of the queue. The
//! commit appends only a reference to its lane, which gives them their place in the order. Each
//! listener reads them by itself, so a slow one takes no memory and delays no other.
//!
//! A reference has the byte 2, the number of the parts' lease and their count in four bytes each,
//! and then their channels, each followed by the byte 0.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures::channel::oneshot;
use futures::stream::{self, StreamExt};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, Store};
use meridian_sql_transaction::{Workspace, logged};
use meridian_sql_types::session::{Notification, NotificationParts};
use meridian_sql_types::{SqlError, SqlResult};

use super::queue::{decode, encode};

const FORMAT: u8 = 2;
/// A reference lists at most so many channels.
const MAX_CHANNELS: usize = 1_000;
/// How many parts a listener reads at once.
const READ_PARTS: u32 = 4;
/// A listener repeats a failed read for at least two minutes.
const READ_ATTEMPTS: usize = 240;
const ERROR_PAUSE_MS: u64 = 500;

/// A reference to staged notifications.
pub(super) struct Staged {
    number: u32,
    parts: u32,
    /// Empty if they are too many to list.
    channels: BTreeSet<String>,
}

impl Staged {
    /// Stages notifications for the present attempt to commit.
    pub(super) async fn write(workspace: &Workspace, notifications: &[Arc<Notification>]) -> SqlResult<Self> {
        let mut channels = BTreeSet::new();
        for notification in notifications {
            if !channels.contains(&notification.channel) {
                channels.insert(notification.channel.clone());
            }
            if channels.len() > MAX_CHANNELS {
                channels.clear();
                break;
            }
        }
        let (number, parts) = workspace.stage_parts(&mut encode(notifications)).await?;
        Ok(Self {
            number,
            parts,
            channels,
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut value = vec![FORMAT];
        value.put_u32(self.number);
        value.put_u32(self.parts);
        for channel in &self.channels {
            value.put_slice(channel.as_bytes());
            value.put_u8(0);
        }
        value.into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (number, rest) = value.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let (parts, channels) = rest.split_first_chunk()?;
        let channels = std::str::from_utf8(channels).ok()?.split_terminator('\0');
        Some(Self {
            number: u32::from_be_bytes(*number),
            parts: u32::from_be_bytes(*parts),
            channels: channels.map(str::to_owned).collect(),
        })
    }

    /// Whether some of the notifications may be on this channel.
    pub(super) fn may_have(&self, channel: &str) -> bool {
        self.channels.is_empty() || self.channels.contains(channel)
    }

    /// The notifications, which are read only when the stream is polled.
    pub(super) fn read(&self, store: Arc<dyn Store>) -> NotificationParts {
        let (number, parts) = (self.number, self.parts);
        let read_from = move |first: u32| {
            let some = first..parts.min(first.saturating_add(READ_PARTS));
            read_parts(
                store.clone(),
                some.map(|part| keys::staged_events(number, part)).collect(),
            )
        };
        stream::iter((0..parts).step_by(READ_PARTS as usize))
            .then(read_from)
            .boxed()
    }
}

/// `None`: they are deleted, or cannot be read.
async fn read_parts(store: Arc<dyn Store>, keys: Vec<Bytes>) -> Option<Vec<Notification>> {
    for _ in 0..READ_ATTEMPTS {
        let read = get(store.clone(), keys.clone()).await;
        if let Some(values) = logged(read, "read the notifications of a large transaction") {
            let mut notifications = Vec::new();
            for value in values {
                notifications.extend(decode(&value?)?);
            }
            return Some(notifications);
        }
        store.sleep(ERROR_PAUSE_MS).await;
    }
    None
}

/// Reads in a task of its own, because a listener stops polling while it runs a transaction.
async fn get(store: Arc<dyn Store>, keys: Vec<Bytes>) -> SqlResult<Vec<Option<Bytes>>> {
    let (sender, receiver) = oneshot::channel();
    let own = store.clone();
    let task = store.spawn(Box::pin(async move {
        let txn = own.begin(Begin::only_reading()).await?;
        let values = txn.get(keys, false).await?;
        txn.rollback().await;
        // The listener may have gone.
        drop(sender.send(values));
        Ok(())
    }));
    task.await?;
    receiver
        .await
        .map_err(|_| SqlError::internal("a read of notifications has no result"))
}
