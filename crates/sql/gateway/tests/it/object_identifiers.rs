//! What `queries/object_identifiers.slt` cannot show of `regclass` and its relatives.

use meridian_client::Key;
use meridian_sql::Datum;
use meridian_sql::catalog::{self, DEFINITION_MARK, Object, keys};
use meridian_sql::session::Session;
use meridian_sql::store::{Begin, Store};
use meridian_sql_gateway::ClientStore;

use crate::copy::copy_in;
use crate::embedded::{Embedded, Layout, overwrite};
use crate::incremental_catalog::{node, run};
use crate::server::{Server, rows};

const SPOT: &str = "CREATE TYPE place AS (r regclass, n int); CREATE TABLE spot (p place)";

#[tokio::test]
async fn copy_reads_the_names_in_a_composite_value() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, SPOT).await;
    copy_in(&client, "COPY spot FROM STDIN", b"(spot,1)\n", 100)
        .await
        .unwrap();
    assert_eq!(rows(&client, "TABLE spot").await, ["(spot,1)"]);
}

#[tokio::test]
async fn a_composite_parameter_may_name_an_object() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let session = &mut node(&cluster);
    run(session, SPOT).await;
    let statement = session.parse("INSERT INTO spot VALUES ($1)").unwrap().remove(0);
    let prepared = session.prepare(&statement, &[]).await.unwrap();
    session
        .execute(prepared, vec![Datum::text("(spot,1)")])
        .await
        .unwrap();
    session.sync().await.unwrap();
    let is_right = "SELECT (p).r = 'spot'::regclass FROM spot";
    assert_eq!(run(session, is_right).await, ["[Bool(true)]"]);
}

#[tokio::test]
async fn a_rename_reaches_the_constants_that_earlier_releases_have_stored() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let schema = "CREATE TABLE t (a int); CREATE FUNCTION f() RETURNS int RETURN 1;
        CREATE TABLE of_type (a regtype[]); CREATE TABLE of_routine (a regproc)";
    run(&mut node(&cluster), schema).await;
    let store = ClientStore::new(cluster.relay.client());
    let txn = store.begin(Begin::only_reading()).await.unwrap();
    let known = catalog::load(&*txn, &Default::default()).await.unwrap();
    for (name, stored) in [("of_type", "'{0, t}'"), ("of_routine", "'public.f'")] {
        let mut table = known.tables().find(|table| table.name == name).unwrap().clone();
        let column = table.columns.iter_mut().find(|column| column.name == "a");
        column.unwrap().default = Some(format!("{DEFINITION_MARK}{stored}"));
        let key = Key(keys::descriptor(table.oid));
        let value = catalog::encode_descriptor(&Object::Table(table)).unwrap();
        overwrite(&cluster.relay.client(), &key, &value).await;
    }
    let session = &mut node(&cluster);
    run(session, "ALTER TABLE t RENAME TO u; ALTER FUNCTION f RENAME TO g").await;
    for text in [
        "INSERT INTO of_type DEFAULT VALUES RETURNING a = '{0, u}'::regtype[]",
        "INSERT INTO of_routine DEFAULT VALUES RETURNING a = 'g'::regproc",
    ] {
        assert_eq!(run(session, text).await, ["[Bool(true)]"], "{text}");
    }
}
