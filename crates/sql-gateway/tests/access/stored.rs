//! Defaults and sequences as earlier versions have stored them.

use meridian_sql::catalog::keys;

use crate::cluster::Cluster;
use crate::session::Session;

async fn expect(node: &str, steps: &[(&str, &str, &str)]) {
    for (user, statement, verdict) in steps {
        let session = Session::open(node, user, "meridian").await.unwrap();
        assert_eq!(session.run(statement).await, *verdict, "{user}: {statement}");
    }
}

/// Replaces text in the descriptor of a relation. Only nodes that start afterwards see it.
async fn edit(cluster: &Cluster, node: &str, relation: &str, old: &str, new: &str) {
    let admin = Session::open(node, "admin", "meridian").await.unwrap();
    let oid = admin.run(&format!("select '{relation}'::regclass::oid")).await;
    let oid = meridian_sql::Oid(oid.trim_matches(['[', ']']).parse().unwrap());
    let key = || meridian_client::Key::from(keys::descriptor(oid));
    let store = cluster.store.client();
    let stored = String::from_utf8(store.get(key()).await.unwrap().unwrap().to_vec()).unwrap();
    assert!(stored.contains(old), "{stored}");
    store.put(key(), stored.replace(old, new)).await.unwrap();
}

#[tokio::test]
async fn insert_is_enough_for_the_default_of_an_earlier_serial_column() {
    let cluster = Cluster::new();
    let node = cluster.node().await;
    let create = "create table old (id serial); create table new (id serial);
        create table i (id int generated always as identity);
        grant insert on old, new, i to writer; grant create on schema public to writer";
    expect(&node, &[("admin", create, "ok")]).await;
    edit(&cluster, &node, "old_id_seq", r#","needs_usage":true"#, "").await;
    let borrow = "create table own (n int default nextval('old_id_seq')); insert into own default values";
    let steps = [
        (
            "writer",
            "insert into old default values; select lastval()",
            "[1]",
        ),
        ("writer", "insert into new default values", "42501"),
        ("writer", "select nextval('old_id_seq')", "42501"),
        ("writer", borrow, "42501"),
        ("writer", "insert into i default values", "ok"),
        (
            "writer",
            "insert into i default values; select lastval()",
            "42501",
        ),
        ("admin", "alter table i alter id set default 1", "42601"),
        ("admin", "alter table i alter id drop default", "42601"),
    ];
    expect(&cluster.node().await, &steps).await;
}

#[tokio::test]
async fn a_subquery_in_a_default_reads_as_the_owner_of_its_table() {
    let cluster = Cluster::new();
    let node = cluster.node().await;
    let pay = "create table pay as select 9000 n; grant create on schema public to owner";
    let create = "create table t (n int default 4711); grant insert on t to writer";
    expect(&node, &[("admin", pay, "ok"), ("owner", create, "ok")]).await;
    // Only definitions without a version mark can hold a subquery.
    edit(&cluster, &node, "t", "/*2*/4711", "(select max(n) from pay)").await;
    let steps = [
        ("admin", "insert into t default values", "42501"),
        ("admin", "create table u (like t including defaults)", "0A000"),
        ("admin", "grant select on pay to owner", "ok"),
        ("writer", "insert into t default values", "ok"),
        ("owner", "table t", "[9000]"),
    ];
    expect(&cluster.node().await, &steps).await;
}
