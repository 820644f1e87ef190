//! Asks all SQL nodes for the open writers that a new replication slot must wait for.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{BoxFuture, join_all};
use meridian_sql_executor::slots::{OpenWriters, Writers};
use meridian_sql_transaction::logged;
use meridian_sql_types::{SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::gather::encode;
use super::{Monitor, Question};
use crate::peers::{Peer, Peers};

/// Asks a node whether a writer began with the publications before a version of the catalog.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct HasOlder {
    database: u32,
    version: u64,
}

impl Question for HasOlder {
    const TOPIC: &'static str = "older writers";
    type Answer = bool;

    fn answer(self, node: &Monitor) -> bool {
        // A node that has missed the announcement would begin further such writers.
        let heard = node.announcements.catalog_version(self.database);
        heard.fetch_max(self.version, Ordering::AcqRel);
        node.writers
            .has_older(self.database, self.version, (node.clock)())
    }
}

async fn ask(peers: &dyn Peers, peer: Peer, question: HasOlder) -> SqlResult<bool> {
    let reply = peers.ask(&peer, encode(&question)?).await;
    let answer = reply.and_then(|reply| {
        serde_json::from_slice::<Result<bool, String>>(&reply).unwrap_or_else(|error| Err(error.to_string()))
    });
    answer.map_err(|why| SqlError::internal(format!("SQL node \"{}\" did not answer: {why}", peer.name)))
}

impl Writers for Monitor {
    fn local(&self) -> &Arc<OpenWriters> {
        &self.writers
    }

    fn has_older(&self, database: u32, version: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let question = HasOlder { database, version };
            let mut calls = Vec::new();
            if let Some(peers) = &self.peers {
                for peer in peers.others() {
                    calls.push(ask(&**peers, peer, question));
                }
            }
            let mut has_older = question.answer(self);
            for answer in join_all(calls).await {
                has_older |= logged(answer, "ask for open writers") == Some(true);
            }
            has_older
        })
    }
}
