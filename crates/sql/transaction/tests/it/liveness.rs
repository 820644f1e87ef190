//! The liveness lease of a node, and the records that stand in for it before cluster version 10.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::subscriptions::Status;
use meridian_sql_ir::catalog::{Job, keys};
use meridian_sql_ir::liveness::{Claim, Liveness, OldRecord, Stamp};
use meridian_sql_ir::records::decode;
use meridian_sql_ir::store::{Begin, Store, Transaction};

use crate::liveness_of;
use crate::store::{Fault, TestStore};

const TERM_MICROS: i64 = 10_000_000;

struct Node {
    store: TestStore,
    liveness: Arc<Liveness>,
}

impl Node {
    fn new(has_liveness: bool) -> Self {
        let store = TestStore::default();
        store.state().has_liveness = has_liveness;
        Self {
            liveness: liveness_of(&store),
            store,
        }
    }

    async fn begin(&self) -> Box<dyn Transaction> {
        self.store.begin(Begin::default()).await.unwrap()
    }

    async fn claim(&self, number: u32) -> Claim {
        let txn = self.begin().await;
        let claim = self.liveness.claim(&*txn, TERM_MICROS);
        txn.put(keys::garbage(number), claim.stamp.encode())
            .await
            .unwrap();
        txn.commit().await.unwrap();
        let store: Arc<dyn Store> = Arc::new(self.store.clone());
        claim.or_renewing(OldRecord::new(&store, keys::garbage(number)))
    }

    async fn live(&self, seconds: u32) {
        for _ in 0..seconds {
            self.store.pass(1);
            self.liveness.renew().await.unwrap();
        }
    }

    async fn holds(&self, number: u32) -> bool {
        let txn = self.begin().await;
        let found = txn.get(vec![keys::garbage(number)], false).await.unwrap();
        let stamp = Stamp::decode(found[0].as_ref().unwrap());
        !stamp
            .has_expired(&*txn, TERM_MICROS, self.store.micros())
            .await
            .unwrap()
    }

    fn has_lease(&self) -> bool {
        self.store
            .keys()
            .iter()
            .any(|key| key.starts_with(&keys::liveness_leases().0))
    }
}

#[tokio::test]
async fn the_first_format_is_read() {
    let node = Node::new(true);
    let txn = node.begin().await;
    let key = b"\xffSd\xff\xff\xff\xfb\0\0\0\0\0\0\0\0\x07";
    let lease = b"\0\0\0\0\0\0\0\x64\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x05";
    txn.put(Bytes::from_static(key), Bytes::from_static(lease))
        .await
        .unwrap();
    txn.commit().await.unwrap();
    let txn = node.begin().await;
    let listed = b"\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x05";
    let unlisted = b"\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x03";
    for (stored, expiry) in [(&listed[..], 110), (&unlisted[..], 9), (&listed[..8], 9)] {
        let stamp = Stamp::decode(stored);
        assert_eq!(stamp.encode(), stored);
        assert_eq!(stamp.expiry(&*txn, 10).await, Ok(expiry));
    }
    let job = br#"{"index":2,"table":1,"name":"i","state":"running","builder":1,
        "claim":{"node":7,"number":5},"began":0,"changed":0}"#;
    assert_eq!(decode::<Job>(job).unwrap().claim, Stamp::decode(listed).id);
    let status = br#"{"worker":1,"until":9,"claim":{"node":7,"number":5},"received":0,
        "apply_errors":0,"sync_errors":0}"#;
    assert_eq!(decode::<Status>(status).unwrap().claim, Stamp::decode(listed).id);
}

#[tokio::test]
async fn one_write_renews_all_claims_and_the_lease_ends_with_the_last() {
    let node = Node::new(true);
    let mut claims = vec![node.claim(1).await, node.claim(2).await];
    node.live(20).await;
    assert_eq!(node.store.state().commits, 2 + 10);
    assert_eq!(node.store.state().largest_commit, 1);
    claims.pop();
    node.live(1).await;
    assert!(node.holds(1).await && !node.holds(2).await);
    claims.pop();
    node.live(1).await;
    assert!(!node.has_lease());
    let commits = node.store.state().commits;
    node.live(20).await;
    assert_eq!(node.store.state().commits, commits);
}

#[tokio::test]
async fn a_lease_whose_answer_was_lost_is_deleted_too() {
    let node = Node::new(true);
    let claim = node.claim(1).await;
    node.store.pass(3);
    node.store.state().faults.push_back(Some(Fault::AnswerLost));
    node.liveness.renew().await.unwrap_err();
    assert!(node.has_lease());
    drop(claim);
    node.live(1).await;
    assert!(!node.has_lease());
}

#[tokio::test]
async fn claims_from_before_and_after_an_upgrade_last_until_their_node_is_silent() {
    let node = Node::new(false);
    let old = node.claim(1).await;
    node.live(30).await;
    assert!(node.holds(1).await && !node.has_lease());
    node.store.state().has_liveness = true;
    let new = node.claim(2).await;
    node.live(30).await;
    assert!(node.holds(1).await && node.holds(2).await);
    let have_lapsed = || [&old, &new].map(|claim| claim.silence(node.store.micros()) > TERM_MICROS);
    assert_eq!(have_lapsed(), [false; 2]);
    node.store.pass(11);
    assert!(!node.holds(1).await && !node.holds(2).await);
    // Nobody has taken them, so they hold again. But their holders know of the gap.
    node.live(5).await;
    assert!(node.holds(1).await && node.holds(2).await);
    assert_eq!(have_lapsed(), [true; 2]);
}

#[tokio::test]
async fn a_takeover_conflicts_with_a_renewal_or_is_found_by_the_next() {
    for has_liveness in [false, true] {
        let node = Node::new(has_liveness);
        let claims = [node.claim(1).await, node.claim(2).await];
        node.live(2).await;
        for is_overtaken in [true, false] {
            node.store.pass(2);
            let txn = node.begin().await;
            txn.get(vec![keys::garbage(1)], false).await.unwrap();
            claims[0].stamp.revoke(&*txn).await.unwrap();
            txn.delete(keys::garbage(1)).await.unwrap();
            if is_overtaken {
                node.liveness.renew().await.unwrap();
            }
            assert_eq!(txn.commit().await.is_err(), is_overtaken);
            node.live(2).await;
            let are_lost = claims
                .each_ref()
                .map(|claim| claim.silence(node.store.micros()) > TERM_MICROS);
            assert_eq!(are_lost, [!is_overtaken, false]);
        }
    }
}

#[tokio::test]
async fn a_takeover_is_found_by_a_renewal_whose_answer_is_lost() {
    let node = Node::new(true);
    let claim = node.claim(1).await;
    node.live(2).await;
    let txn = node.begin().await;
    claim.stamp.revoke(&*txn).await.unwrap();
    txn.commit().await.unwrap();
    node.store.pass(2);
    node.store.state().faults.push_back(Some(Fault::AnswerLost));
    node.liveness.renew().await.unwrap_err();
    node.live(2).await;
    assert!(claim.silence(node.store.micros()) > TERM_MICROS);
}

#[tokio::test]
async fn a_clock_that_is_ahead_deletes_no_lease_of_a_live_node() {
    let node = Node::new(true);
    let _claim = node.claim(1).await;
    let ahead = Liveness::new(Arc::new(node.store.clone()), Arc::new(|| i64::MAX), || ());
    for _ in 0..3 {
        node.live(2).await;
        ahead.collect_garbage().await.unwrap();
        assert!(node.has_lease());
    }
    ahead.collect_garbage().await.unwrap();
    assert!(!node.has_lease());
}
