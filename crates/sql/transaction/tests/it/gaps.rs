//! Range reads that answer for many missing keys.

use meridian_sql_ir::store::Transaction;

use crate::{begin, cluster, fill, number, row};

#[tokio::test]
async fn ascending_keys_are_read_only_from_the_first_stored_one_on() {
    let (store, transactions) = cluster();
    let writer = begin(&transactions).await;
    fill(&*writer, 1, 90..91, 7).await;
    Transaction::commit(&*writer).await.unwrap();

    let reader = begin(&transactions).await;
    fill(&*reader, 2, 5..6, 8).await;
    store.state().keys_read = 0;
    let keys = (0..100).flat_map(|id| [row(1, id), row(2, id)]).collect();
    let found = Transaction::get(&*reader, keys, false).await.unwrap();
    let mut expected = vec![None; 200];
    expected[11] = Some(number(8));
    expected[180] = Some(number(7));
    assert_eq!(found, expected);
    assert_eq!(store.state().keys_read, 10);
}
