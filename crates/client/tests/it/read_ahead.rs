//! What a transaction reads when it is retried, after the library has prefetched its keys.

use std::sync::Mutex;

use bytes::Bytes;
use meridian_client::fake::FakeCluster;
use meridian_client::{Error, KeyRange, Txn, TxnOptions};

/// Runs a transaction that reads `a` and `b`, loses a conflict while `b` becomes `new`, and then
/// does `again`. Returns the result of that, and how many calls it took.
async fn after_a_conflict_with<T, W>(options: TxnOptions, again: impl Fn(Txn) -> W) -> (T, usize)
where
    W: Future<Output = Result<T, Error>>,
{
    let client = &FakeCluster::new().client();
    client.put("b", "old").await.unwrap();
    let (is_first, again) = (&Mutex::new(true), &again);
    let work = |txn: Txn| async move {
        if !std::mem::take(&mut *is_first.lock().unwrap()) {
            let result = again(txn.clone()).await?;
            return Ok(Some((result, txn.trace().unwrap().hops.len())));
        }
        txn.get("a").await?;
        txn.get("b").await?;
        client.put("b", "new").await?;
        txn.put("b", "lost").await?;
        Ok(None)
    };
    client
        .transact_with(options.traced(), work)
        .await
        .unwrap()
        .unwrap()
}

async fn after_a_conflict<T, W>(again: impl Fn(Txn) -> W) -> (T, usize)
where
    W: Future<Output = Result<T, Error>>,
{
    after_a_conflict_with(TxnOptions::default(), again).await
}

fn text(value: &'static str) -> Option<Bytes> {
    Some(value.into())
}

#[tokio::test]
async fn the_keys_of_the_last_run_take_one_call_and_have_their_new_values() {
    let both = |txn: Txn| async move { Ok([txn.get("a").await?, txn.get("b").await?]) };
    assert_eq!(after_a_conflict(both).await, ([None, text("new")], 1));
    let reversed = |txn: Txn| async move { Ok([txn.get("b").await?, txn.get("a").await?]) };
    assert_eq!(after_a_conflict(reversed).await, ([text("new"), None], 1));
}

#[tokio::test]
async fn reads_that_the_commit_checks_go_to_the_server() {
    let both = |txn: Txn| async move { Ok([txn.get("a").await?, txn.get("b").await?]) };
    let (_, calls) = after_a_conflict_with(TxnOptions::serializable(), both).await;
    assert_eq!(calls, 2);
    let work = |txn: Txn| async move {
        txn.get("a").await?;
        txn.get_for_update("b").await
    };
    assert_eq!(after_a_conflict(work).await, (text("new"), 2));
}

#[tokio::test]
async fn own_writes_replace_what_was_fetched() {
    for (write, expected) in [
        ("put", text("own")),
        ("delete", None),
        ("range", None),
        ("clear", None),
    ] {
        let work = |txn: Txn| async move {
            txn.get("a").await?;
            match write {
                "put" => txn.put("b", "own").await?,
                "delete" => txn.delete("b").await?,
                "range" => drop(txn.delete_range(KeyRange::all()).await?),
                _ => txn.clear_range(KeyRange::all()).await?,
            }
            txn.get("b").await
        };
        assert_eq!(after_a_conflict(work).await.0, expected, "{write}");
    }
}

#[tokio::test]
async fn a_write_replaces_a_value_that_is_still_on_its_way() {
    let work = |txn: Txn| async move {
        tokio::try_join!(txn.get("a"), txn.put("b", "own"))?;
        txn.get("b").await
    };
    assert_eq!(after_a_conflict(work).await.0, text("own"));
}

#[tokio::test]
async fn a_write_that_is_rolled_back_is_not_fetched() {
    let work = |txn: Txn| async move {
        txn.savepoint("before").await?;
        txn.put("b", "own").await?;
        txn.get("a").await?;
        txn.rollback_to("before").await?;
        txn.get("b").await
    };
    assert_eq!(after_a_conflict(work).await.0, text("new"));
}
