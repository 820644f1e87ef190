//! Tells the other SQL nodes that privileges, roles, subscriptions or index builds have changed,
//! and remembers what they tell.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use meridian_sql_jobs::Kind;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::gather::encode;
use super::{Monitor, Question};

/// A node that has kept a commit waiting for so long in vain is silent.
const SILENCE_MICROS: i64 = 500_000;
/// For how long a silent node is left out, so that it does not delay each GRANT of a restore.
const PAUSE_MICROS: i64 = 10_000_000;

/// The versions that a commit has left.
#[derive(Default, Serialize, Deserialize)]
pub struct Announcement {
    /// The number of the database.
    pub database: u32,
    /// The version of its catalog after the change.
    pub catalog_version: u64,
    /// The version of the roles after the change.
    pub roles_version: u64,
    /// Whether the commit has changed a subscription, whose worker may run on any node.
    #[serde(default)]
    pub changes_subscriptions: bool,
    /// Whether it has ended an index build or its backfill, for which any node may be waiting.
    #[serde(default)]
    pub changes_build: bool,
}

/// What a node has heard, and whom it cannot tell.
#[derive(Default)]
pub struct Announcements {
    /// The newest version of the catalog, for each database that has an engine.
    catalogs: Mutex<BTreeMap<u32, Weak<AtomicU64>>>,
    /// An announced version of the roles that no session has looked for yet; 0: none.
    pub roles_version: AtomicU64,
    /// The silent nodes, and until when they are left out.
    silent: Mutex<BTreeMap<String, i64>>,
}

impl Announcements {
    /// The version that announcements for this database will raise.
    pub fn catalog_version(&self, database: u32) -> Arc<AtomicU64> {
        let mut all = self.catalogs.lock();
        all.retain(|_, version| version.strong_count() > 0);
        let version = all.get(&database).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(database, Arc::downgrade(&version));
        version
    }
}

impl Question for Announcement {
    const TOPIC: &'static str = "privileges changed";
    type Answer = ();

    fn answer(self, node: &Monitor) {
        let heard = &node.announcements;
        heard
            .catalog_version(self.database)
            .fetch_max(self.catalog_version, Ordering::AcqRel);
        heard
            .roles_version
            .fetch_max(self.roles_version, Ordering::AcqRel);
        if self.changes_subscriptions {
            node.jobs.of_node(Kind::Subscriptions).run_within(Duration::ZERO);
        }
        if self.changes_build {
            node.jobs.build_changed.notify_waiters();
        }
    }
}

impl Monitor {
    /// Waits until the other nodes have heard an announcement. Those that miss it poll.
    pub async fn announce(&self, announcement: &Announcement) {
        let (Some(peers), Ok(question)) = (&self.peers, encode(announcement)) else {
            return;
        };
        let began = (self.clock)();
        let silent = &self.announcements.silent;
        silent.lock().retain(|_, until| *until > began);
        let mut calls = Vec::new();
        for peer in peers.others() {
            if silent.lock().contains_key(&peer.name) {
                continue;
            }
            let question = question.clone();
            calls.push(async move {
                let Err(error) = peers.ask(&peer, question).await else {
                    return;
                };
                tracing::debug!(peer = %peer.name, %error, "a SQL node has missed an announcement");
                if (self.clock)() - began >= SILENCE_MICROS {
                    silent.lock().insert(peer.name, began + PAUSE_MICROS);
                }
            });
        }
        join_all(calls).await;
    }
}
