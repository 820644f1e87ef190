//! Faults of indexes and constraints, planted with the rights of a SQL engine.

use bytes::Bytes;
use meridian_client::{Client, Key, KeyRange, ScanOptions, Txn};
use meridian_e2e::Layout;
use serde_json::{Value, json};

use super::verify;
use crate::large_transactions::{SqlCluster, rows};

/// The IDs of indexes in keys.
const ROWS: u32 = 1;
const SECOND: u32 = 2;
const LARGE_VALUES: u32 = u32::MAX - 1;

const SOUND: &str = "
    create extension btree_gist;
    create domain positive as int not null check (value > 0);
    create function twice(int) returns int language plpgsql immutable as 'begin return 2 * $1; end';
    create table parent (id int primary key); insert into parent values (1);
    create table many (id int primary key, a int unique, b text[], c int references parent);
    create index on many using gin (b); create index on many (twice(a)) include (c) where a % 2 = 0;
    insert into many select id, id, array[id::text, 'all'], 1 from generate_series(1, 1200) id;
    create table older (id int primary key, a int, b positive); insert into older values (1, -1, 1);
    alter table older add check (a > 0) not valid, add foreign key (a) references parent not valid;
    alter domain positive add check (value > 1) not valid;

    create table p (id int primary key, a int references p) partition by range (id);
    create table p_low partition of p for values from (0) to (10);
    create table p_high partition of p for values from (10) to (20);
    insert into p values (1, 11), (11, 1);
    create table p_low_twin (id int primary key, a int); insert into p_low_twin values (77, 12);

    create role alice; create table secret (a int);
    create function reads(int) returns bool language plpgsql immutable as 'begin return true; end';
    create function is_weak(int) returns bool language plpgsql immutable as 'begin return true; end';
    create function changes(int) returns bool language plpgsql as 'begin return true; end';
    create table rights (id int primary key, constraint reads check (reads(id)),
        constraint is_weak check (is_weak(id)), constraint changes check (changes(id)));
    insert into rights values (1); alter table rights owner to alice;
    create or replace function reads(int) returns bool language plpgsql immutable
        as 'begin return exists (select from public.secret); end';
    create or replace function is_weak(int) returns bool language plpgsql immutable
        as $$begin return current_user = 'alice' and not pg_has_role('pg_read_all_data', 'usage'); end$$;
    create or replace function changes(int) returns bool language plpgsql
        as 'begin insert into public.secret values (1); return false; end'";

/// Each table has the row (1, good), and gets the row (2, bad) with its entries from a twin.
/// Table, column, the twin's column, good, bad.
const CONSTRAINTS: [[&str; 5]; 8] = [
    ["c_not_null", "int not null", "int", "1", "null"],
    ["c_check", "int check (twice(a) < 5)", "int", "1", "3"],
    ["c_domain", "positive", "int", "2", "0"],
    ["c_domain_null", "positive", "int", "2", "null"],
    ["c_foreign", "int references parent", "int", "1", "7"],
    ["c_unique", "int unique", "int unique", "5", "5"],
    [
        "c_deferred",
        "int unique deferrable",
        "int unique deferrable",
        "5",
        "5",
    ],
    ["c_exclusion", EXCLUDES, EXCLUDES, "'[1,5)'", "'[4,9)'"],
];
const EXCLUDES: &str = "int4range, exclude using gist (a with &&)";

/// In each table, the row (1, old) becomes (1, new) while its entries stay.
/// Table, column, index, old, new.
const INDEXES: [[&str; 5]; 7] = [
    ["i_plain", "int", "(a)", "1", "2"],
    ["i_expression", "int", "(twice(a))", "1", "2"],
    ["i_joins", "int", "(id) where a > 1", "1", "2"],
    ["i_leaves", "int", "(id) where a > 1", "2", "1"],
    ["i_included", "int", "(id) include (a)", "1", "2"],
    ["i_gin", "int[]", "using gin (a)", "'{1,2}'", "'{1,2,3,4}'"],
    ["i_gist", "int4range", "using gist (a)", "'[1,2)'", "'[5,9)'"],
];

const FOUND: [&str; 25] = [
    "c_check check (id)=(2)",
    "c_deferred unique (id)=(2)",
    "c_domain domain (id)=(2)",
    "c_domain_null domain (id)=(2)",
    "c_exclusion exclusion (id)=(2)",
    "c_foreign foreign-key (id)=(2)",
    "c_not_null not-null (id)=(2)",
    "c_unique unique (id)=(1)",
    "i_building index (id)=(1)",
    "i_building index (id)=(2)",
    "i_expression index (id)=(1)",
    "i_expression index (id)=(1)",
    "i_gin index (id)=(1)",
    "i_gist index (id)=(1)",
    "i_gist index (id)=(1)",
    "i_included index (id)=(1)",
    "i_joins index (id)=(1)",
    "i_leaves index (id)=(1)",
    "i_plain index (id)=(1)",
    "i_plain index (id)=(1)",
    "large row (id)=(1)",
    "many index (id)=(1200)",
    "many index (id)=(1200)",
    "p_low foreign-key (id)=(77)",
    "p_low partition (id)=(77)",
];

struct Store {
    client: Client,
    sql: tokio_postgres::Client,
}

fn key(kind: u8, numbers: &[u32]) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    [0xff, b'S', kind].into_iter().chain(numbers).collect()
}

impl Store {
    /// The rows of a new table are stored under this number too.
    async fn oid(&self, name: &str) -> u32 {
        rows(&self.sql, &format!("select '{name}'::regclass::oid"))
            .await
            .parse()
            .unwrap()
    }

    async fn entries(&self, table: u32, index: u32) -> Vec<meridian_client::Row> {
        let range = KeyRange::prefix(key(b't', &[table, index]).into());
        self.client.scan(range, ScanOptions::default()).await.unwrap()
    }

    /// Only a transaction may change tables.
    async fn write(&self, key: Key, value: Option<Bytes>) {
        let (key, value) = (&key, &value);
        let work = |txn: Txn| async move {
            match value {
                Some(value) => txn.put(key.clone(), value.clone()).await,
                None => txn.delete(key.clone()).await,
            }
        };
        self.client.transact(work).await.unwrap();
    }

    async fn delete(&self, entries: &[meridian_client::Row]) {
        assert!(!entries.is_empty());
        for entry in entries {
            self.write(entry.key.clone(), None).await;
        }
    }

    /// Copies these indexes of a table's twin into the table.
    async fn copy_twin(&self, table: &str, indexes: &[u32]) {
        let (from, to) = (self.oid(&format!("{table}_twin")).await, self.oid(table).await);
        for index in indexes {
            let prefix = key(b't', &[to, *index]);
            for entry in self.entries(from, *index).await {
                let key = Key::from([&prefix[..], &entry.key.0[prefix.len()..]].concat());
                self.write(key, Some(entry.value)).await;
            }
        }
    }

    /// Makes it look as if a backfill had passed two of the four rows, without writing an entry.
    async fn unbuild(&self, table: u32, index: u32) {
        self.delete(&self.entries(table, SECOND).await).await;
        let position = self.entries(table, ROWS).await.remove(1).key.0.to_vec();
        let job = json!({
            "index": index, "table": table, "name": "", "state": "running", "position": position,
            "began": 0, "changed": 0,
        });
        self.write(key(b'j', &[index]).into(), Some(job.to_string().into()))
            .await;
        let stored = self.client.get(key(b'c', &[table])).await.unwrap().unwrap();
        let mut descriptor: Value = serde_json::from_slice(&stored).unwrap();
        let fields = match descriptor.get("indexes") {
            Some(_) => &mut descriptor,
            None => descriptor.as_object_mut().unwrap().values_mut().next().unwrap(),
        };
        fields["indexes"][1]["is_building"] = true.into();
        self.write(key(b'c', &[table]).into(), Some(descriptor.to_string().into()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn broken_indexes_and_constraints_are_named_with_their_rows() {
    let mut nodes = SqlCluster::start(
        Layout {
            storages: 2,
            ..Layout::one_of_each()
        },
        |text| text,
    )
    .await;
    let builder = nodes.cluster.builder().changes_tables();
    let store = Store {
        client: nodes.cluster.with_routers(builder, "").connect().await.unwrap(),
        sql: nodes.connect().await,
    };
    let mut script = SOUND.to_owned();
    for [table, column, twin, good, bad] in CONSTRAINTS {
        script += &format!(
            "; create table {table} (id int primary key, a {column}); insert into {table} values (1, {good});
            create table {table}_twin (id int primary key, a {twin}); insert into {table}_twin values (2, {bad})"
        );
    }
    for [table, column, index, old, new] in INDEXES {
        script += &format!(
            "; create table {table} (id int primary key, a {column}); create index on {table} {index};
            create table {table}_twin (id int primary key, a {column});
            insert into {table} values (1, {old}); insert into {table}_twin values (1, {new})"
        );
    }
    script += "; create table large (id int primary key, a text); insert into large values (1, repeat('x', 300000));
        create table i_building (id int primary key, a int); create index building on i_building (a);
        insert into i_building select id, id from generate_series(1, 4) id";
    for statement in script.split(";\n") {
        rows(&store.sql, statement).await;
    }

    let sound = verify(&nodes.cluster, &[]);
    assert_eq!(sound.code, 0, "{sound:?}");
    assert!(sound.checked("sql") > 1_200 * 4, "{sound:?}");
    let skipped = [
        "meridian.public.rights the constraint changes is not checked: it is not immutable",
        "meridian.public.rights the constraint reads is not checked: it calls a function that needs tables or privileges",
    ];
    assert_eq!(sound.summary("note", &["table", "what"]), skipped);
    assert_eq!(rows(&store.sql, "select count(*) from secret").await, "0");

    for [table, ..] in CONSTRAINTS {
        store.copy_twin(table, &[ROWS, SECOND]).await;
    }
    for [table, ..] in INDEXES {
        store.copy_twin(table, &[ROWS]).await;
    }
    store.copy_twin("p_low", &[ROWS]).await;
    let (large, many) = (store.oid("large").await, store.oid("many").await);
    store.delete(&store.entries(large, LARGE_VALUES).await[1..]).await;
    // Beyond the first pages.
    store.delete(&store.entries(many, SECOND).await[1_199..]).await;
    store.delete(&store.entries(many, SECOND + 2).await[599..]).await;
    let (table, index) = (store.oid("i_building").await, store.oid("building").await);
    // It would complete the index, and verification needs no SQL node.
    nodes.cluster.kill("sql-1");
    store.unbuild(table, index).await;

    let broken = verify(&nodes.cluster, &[]);
    assert_eq!(broken.code, 1, "{broken:?}");
    let found = broken.summary("violation", &["table", "rule", "row", "nodes"]);
    assert_eq!(
        found,
        FOUND.map(|line| format!("meridian.public.{line} storage-1,storage-2"))
    );
    assert!(
        broken
            .of_kind("violation")
            .iter()
            .all(|finding| finding["key_base64"].is_string())
    );
}
