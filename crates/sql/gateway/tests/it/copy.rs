//! COPY reads and writes data as PostgreSQL does. All tests but the last two pass there, too.

use std::pin::pin;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use tokio_postgres::{Client, Error};

use crate::nodes::{Nodes, answer, code};

/// What follows `COPY t FROM STDIN`, the data, and the rows or the error.
const READ: &[(&str, &[u8], &str)] = &[
    ("csv header", b"k,v\ra,1\rb,2\r", "a|1 b|2"),
    ("csv header", b"k,v\r\na,\"1\r\n2\"\r\nb,2", "a|1\r\n2 b|2"),
    ("csv", b"a,\"1\n\"\rb,\"\r\"\r", "a|1\n b|\r"),
    ("", b"a\t1\rb\t2\r\\.\rc\t3\r", "a|1 b|2"),
    ("", b"a\t1\r\n\\.\r\n", "a|1"),
    ("csv", b"a,1\nb,2\r\n", "error 22P04"),
    ("csv", b"a,1\r\nb,2\n", "error 22P04"),
    ("csv", b"a,1\nb,2\rc,3\n", "error 22P04"),
    ("", b"a\t1\rb\t2\n", "error 22P04"),
    ("", b"a\t1\\\n2\n", "a|1\n2"),
    (
        "",
        b"a\t\\101\\x42\\xg\\q\\\\.\nb\t\\N\nc\t\\\\N\n",
        "a|ABxgq\\. b|NULL c|\\N",
    ),
    ("", b"a\t1\\.x\n", "error 22P04"),
    ("", b"a\t1\\.\nb\t2\n", "a|1"),
    ("", b"a\t1\n\n", "error 22P04"),
    ("", b"a\t\\0\n", "error 22021"),
    ("csv", b"\\.x,1\n\"\\.\",\\.\n\\.\nb,2\n", "\\.|\\. \\.x|1"),
    ("csv", b"a,\"1\n", "error 22P04"),
    ("csv", b"a,x\"y,\"\"\"z\n", "a|xy,\"z"),
    (
        r"(format csv, escape '\')",
        b"a,\"5\\\" disk\"\nb,\"\\\\\"\nc,\\\n",
        "a|5\" disk b|\\ c|\\",
    ),
    (r"csv quote as '''' escape as E'\\'", b"a,'\\'\"'\n", "a|'\""),
    (
        "(format csv, force_null (v))",
        b"\"a\",\"\"\n\"\",\n",
        "|NULL a|NULL",
    ),
    ("(format csv, force_not_null (v))", b",\n", "NULL|"),
    (
        "(format csv, force_null (v), force_not_null (v))",
        b"a,\nb,\"\"\n",
        "a| b|NULL",
    ),
    (
        "csv null 'x' force not null k force null v",
        b"x,\"x\"\n",
        "x|NULL",
    ),
    (
        "(format 'csv', header match, delimiter ';')",
        b"k;\"v\"\na;1\n",
        "a|1",
    ),
    ("(format csv, header match)", b"v,k\na,1\n", "error 22P04"),
    ("(header 1, freeze off, delimiter E'\\t')", b"k\tv\na\t1\n", "a|1"),
    ("with delimiter as '|' null as ''", b"a|\n", "a|NULL"),
    ("(format csv, encoding 'latin1')", b"\xe4,\x80\n", "\u{e4}|\u{80}"),
    (
        "(format csv, encoding 'Windows-1252')",
        b"\xe4,\x80\n",
        "\u{e4}|\u{20ac}",
    ),
    ("csv encoding 'latin9'", b"a,\xa4\n", "a|\u{20ac}"),
    ("csv encoding 'win1252'", b"a,\x81\n", "error 22P05"),
    ("csv", b"a,\xe4\n", "error 22021"),
    // UTF-16 with and without a byte order mark, and what psql leaves of the former.
    ("csv header", b"\xff\xfek\0,\0v\0\r\0\n\0", "error 22021"),
    ("csv header", b"k\0,\0v\0", "error 22021"),
    ("csv header", b"\xff\xfek", "error 22021"),
    ("(header)", b"\xfe\xff", "error 22021"),
    ("csv header", b"\xe4,v\na,1\n", "error 22021"),
    ("csv where v::int > 1", b"a,1\nb,2\n", "b|2"),
    (
        "binary",
        b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0\0\x02\0\0\0\x01a\xff\xff\xff\xff",
        "a|NULL",
    ),
    (
        "binary",
        b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0\xff\xff\0",
        "error 22P04",
    ),
];

/// Statements, and their data or the error.
const WRITTEN: &[(&str, &[u8])] = &[
    (
        "t TO STDOUT (format csv, header, force_quote *)",
        b"k,v\n\"\xc3\xa4\",\n",
    ),
    ("t TO STDOUT csv force quote k encoding 'latin1'", b"\"\xe4\",\n"),
    ("t TO STDOUT (encoding 'koi8r')", b"error 22P05"),
    ("(SELECT v ISNULL FROM t) TO STDOUT", b"t\n"),
    ("t TO STDOUT (format csv, force_null (k))", b"error 0A000"),
    ("t (k) TO STDOUT (format csv, force_quote (v))", b"error 42P10"),
    ("t TO STDOUT (format csv, force_quote (w))", b"error 42703"),
    ("t (k, k) TO STDOUT", b"error 42701"),
    ("t TO STDOUT (header match)", b"error 0A000"),
    ("t TO STDOUT (quote '!')", b"error 0A000"),
    ("t TO STDOUT (delimiter 'ab')", b"error 0A000"),
    ("t TO STDOUT (delimiter 'n')", b"error 22023"),
    ("t TO STDOUT (format csv, null ',')", b"error 0A000"),
    ("t TO STDOUT (format binary, null 'x')", b"error 42601"),
    ("t TO STDOUT (header, header)", b"error 42601"),
    ("t TO STDOUT (colour)", b"error 42601"),
    ("t TO STDOUT (encoding 'none')", b"error 22023"),
];

/// Sends the data in messages of `size` bytes.
pub async fn copy_in(client: &Client, statement: &str, data: &[u8], size: usize) -> Result<u64, Error> {
    let mut sink = pin!(client.copy_in(statement).await?);
    for part in data.chunks(size) {
        sink.send(Bytes::copy_from_slice(part)).await?;
    }
    sink.finish().await
}

#[tokio::test]
async fn data_is_read_in_whatever_parts_it_arrives() {
    let nodes = Nodes::open().await;
    nodes.run("a: CREATE TABLE t (k text, v text)").await;
    for (options, data, expected) in READ {
        for size in [1, 3, data.len()] {
            let found = match copy_in(&nodes.a, &format!("COPY t FROM STDIN {options}"), data, size).await {
                Ok(count) => {
                    assert_eq!(
                        answer(&nodes.a, "SELECT count(*) FROM t").await,
                        count.to_string()
                    );
                    answer(
                        &nodes.a,
                        "SELECT * FROM t ORDER BY k COLLATE \"C\"; DELETE FROM t",
                    )
                    .await
                }
                Err(error) => code(&error),
            };
            assert_eq!(found, *expected, "{options}: {} by {size}", data.escape_ascii());
        }
    }
}

#[tokio::test]
async fn an_unreadable_row_hides_no_invalid_row_before_it() {
    let nodes = Nodes::open().await;
    nodes
        .run("a: CREATE TABLE t (k int PRIMARY KEY CHECK (k > 0))")
        .await;
    for (data, expected) in [
        ("1\n-1\nx\n", "error 23514"),
        ("\\N\nx\n", "error 23502"),
        ("1\nx\n-1\n", "error 22P02"),
        // Duplicates are found later.
        ("1\n1\nx\n", "error 22P02"),
    ] {
        let copied = copy_in(&nodes.a, "COPY t FROM STDIN", data.as_bytes(), data.len()).await;
        assert_eq!(code(&copied.unwrap_err()), expected, "{data}");
    }
    nodes.run("a: SELECT count(*) FROM t => 0").await;
}

#[tokio::test]
async fn options_take_effect_or_are_refused() {
    let nodes = Nodes::open().await;
    nodes
        .run("a: CREATE TABLE t (k text, v text); INSERT INTO t VALUES ('ä', NULL)")
        .await;
    for (statement, expected) in WRITTEN {
        let copied = async {
            let parts = nodes.a.copy_out(&format!("COPY {statement}")).await?;
            parts.map_ok(|part| part.to_vec()).try_concat().await
        };
        let found = copied.await.unwrap_or_else(|error| code(&error).into_bytes());
        assert_eq!(
            found.escape_ascii().to_string(),
            expected.escape_ascii().to_string(),
            "{statement}"
        );
    }
}

#[tokio::test]
async fn foreign_keys_are_checked_at_the_end_for_any_number_of_rows() {
    let nodes = Nodes::open().await;
    nodes
        .run("a: CREATE TABLE t (id int PRIMARY KEY, next int REFERENCES t)")
        .await;
    let chain: String = (1..10_500).map(|id| format!("{id}\t{}\n", id + 1)).collect();
    let error = copy_in(&nodes.a, "COPY t FROM STDIN", chain.as_bytes(), 8_192).await;
    assert_eq!(code(&error.unwrap_err()), "error 23503");
    let ring = chain + "10500\t1\n";
    let count = copy_in(&nodes.a, "COPY t FROM STDIN", ring.as_bytes(), 8_192).await;
    assert_eq!(count.unwrap(), 10_500);
}

#[tokio::test]
async fn few_rows_with_many_indexes_are_a_large_load() {
    let nodes = Nodes::open().await;
    let indexes = "CREATE INDEX ON t (n);".repeat(12);
    nodes.run(&format!("a: CREATE TABLE t (n int); {indexes}")).await;
    let data: String = (0..900).map(|n| format!("{n}\n")).collect();
    let count = copy_in(&nodes.a, "COPY t FROM STDIN", data.as_bytes(), 8_192).await;
    assert_eq!(count.unwrap(), 900);
    nodes
        .run(&format!(
            "a: TRUNCATE t
             a: INSERT INTO t SELECT generate_series(1, 900)
             a: {indexes} SELECT count(*) FROM t WHERE n > 0 => 900"
        ))
        .await;
}

#[tokio::test]
async fn disabled_triggers_switch_off_the_foreign_keys_of_one_table() {
    let script = "
        a: CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE c (p int REFERENCES p ON DELETE CASCADE)
        a: SET SESSION AUTHORIZATION DEFAULT; ALTER TABLE c DISABLE TRIGGER USER
        b: INSERT INTO c VALUES (1) => error 23503
        a: ALTER TABLE c DISABLE TRIGGER ALL
        b: INSERT INTO c VALUES (1), (2); INSERT INTO p VALUES (1), (2); DELETE FROM p WHERE id = 1
        a: ALTER TABLE c ENABLE TRIGGER ALL; ALTER TABLE p DISABLE TRIGGER ALL
        b: INSERT INTO c VALUES (3) => error 23503
        b: DELETE FROM p; SELECT * FROM c => 2
        a: ALTER TABLE c DISABLE TRIGGER other => error 42704";
    Nodes::open().await.run(script).await;
}

#[tokio::test]
async fn copy_is_one_statement_for_triggers() {
    let nodes = Nodes::open().await;
    let script = "
        a: CREATE TABLE t (n int PRIMARY KEY); CREATE TABLE counts (n bigint); CREATE VIEW v AS SELECT 1 AS n
        a: CREATE FUNCTION even() RETURNS trigger LANGUAGE plpgsql \
           AS 'BEGIN RETURN CASE WHEN NEW.n % 2 = 0 THEN NEW END; END'
        a: CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql \
           AS 'BEGIN INSERT INTO counts SELECT count(*) FROM added; RETURN NULL; END'
        a: CREATE TRIGGER even BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION even()
        a: CREATE TRIGGER even INSTEAD OF INSERT ON v FOR EACH ROW EXECUTE FUNCTION even()
        a: CREATE TRIGGER tally AFTER INSERT ON t REFERENCING NEW TABLE added EXECUTE FUNCTION tally()";
    nodes.run(script).await;
    let data: String = (0..10_500).map(|n| format!("{n}\n")).collect();
    for (relation, data, count) in [("t", &*data, 5_250), ("t", "", 0), ("v", "1\n2\n", 2)] {
        let statement = format!("COPY {relation} FROM STDIN");
        let copied = copy_in(&nodes.a, &statement, data.as_bytes(), 8_192).await;
        assert_eq!(copied.unwrap(), count);
    }
    nodes.run("b: SELECT n FROM counts ORDER BY n => 0 5250").await;
}

#[tokio::test]
async fn rows_are_copied_into_partitions() {
    let nodes = Nodes::open().await;
    let data: String = (0..10_500).map(|n| format!("{n}\n")).collect();
    for script in [
        "a: BEGIN; CREATE TABLE t (n int PRIMARY KEY) PARTITION BY RANGE (n)
         a: CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (500)
         a: CREATE TABLE high PARTITION OF t DEFAULT",
        "a: BEGIN; TRUNCATE t",
    ] {
        nodes.run(script).await;
        let count = copy_in(&nodes.a, "COPY t FROM STDIN", data.as_bytes(), 8_192).await;
        assert_eq!(count.unwrap(), 10_500);
        let check = "a: COMMIT
            b: SELECT count(*) FROM t GROUP BY tableoid ORDER BY 1 => 500 10000";
        nodes.run(check).await;
    }
    for (statement, expected) in [
        ("COPY t FROM STDIN (FREEZE)", "error 0A000"),
        ("COPY low FROM STDIN", "error 23514"),
    ] {
        let error = copy_in(&nodes.a, statement, b"20000\n", 8_192).await;
        assert_eq!(code(&error.unwrap_err()), expected);
    }
    nodes.run("b: COPY t TO STDOUT => error 42809").await;
}

#[tokio::test]
async fn an_error_names_the_line_of_its_row() {
    let nodes = Nodes::open().await;
    let script = "a: CREATE TABLE plain (k int, n int CHECK (n >= 0), PRIMARY KEY (k, n))
        a: CREATE TABLE parted (LIKE plain INCLUDING ALL) PARTITION BY LIST (k)
        a: CREATE TABLE even PARTITION OF parted FOR VALUES IN (0); CREATE TABLE odd PARTITION OF parted FOR VALUES IN (1)
        a: CREATE TABLE watched (LIKE plain INCLUDING ALL)
        a: CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN IF NEW.n = 2 THEN RETURN NULL; END IF; RETURN NEW; END'
        a: CREATE TRIGGER skip BEFORE INSERT ON watched FOR EACH ROW EXECUTE FUNCTION skip()";
    nodes.run(script).await;
    let good: String = (0..1_202).map(|n| format!("{},{n}\n", n % 2)).collect();
    let faults = [
        ("1,-1", "23514"),
        ("1,", "23502"),
        ("1,1", "23505"),
        ("x,1", "22P02"),
    ];
    let cases = ["plain", "parted", "watched"]
        .into_iter()
        .flat_map(|table| faults.map(|fault| (table, fault)));
    for (table, (row, state)) in cases.chain([("parted", ("2,0", "23514"))]) {
        let (statement, data) = (
            format!("COPY {table} FROM STDIN CSV HEADER"),
            format!("k,n\n{good}{row}\n0,9999\n"),
        );
        let error = copy_in(&nodes.a, &statement, data.as_bytes(), 1_024)
            .await
            .unwrap_err();
        let context = error.as_db_error().unwrap().where_().unwrap_or_default();
        assert_eq!(code(&error), format!("error {state}"));
        assert!(
            context.starts_with(&format!("COPY {table}, line 1204")),
            "{row}: {context}"
        );
    }
}

/// PostgreSQL reports `COPY 0` for the first two, and refuses the third.
#[tokio::test]
async fn a_header_hides_no_rows() {
    let nodes = Nodes::open().await;
    nodes.run("a: CREATE TABLE t (k text, v text)").await;
    for (options, data, expected) in [
        ("csv header encoding 'win1252'", &b"\xff\xfek"[..], "error 22021"),
        ("csv header", &b"k,5\" disks\na,1\n"[..], "error 22P04"),
        ("(format csv, header match)", &b"\xef\xbb\xbfk,v\na,1\n"[..], "1"),
    ] {
        let copied = copy_in(&nodes.a, &format!("COPY t FROM STDIN {options}"), data, 1).await;
        assert_eq!(
            copied.map_or_else(|error| code(&error), |count| count.to_string()),
            expected
        );
    }
}

#[tokio::test]
async fn an_error_names_the_delimiter_that_works() {
    let nodes = Nodes::open().await;
    nodes.run("a: CREATE TABLE t (k int, v text)").await;
    for (options, data) in [("csv", b"1;a\n"), ("csv", b"1\ta\n"), ("", b"1,a\n")] {
        let error = copy_in(&nodes.a, &format!("COPY t FROM STDIN {options}"), data, 9)
            .await
            .unwrap_err();
        let (_, advice) = error
            .as_db_error()
            .unwrap()
            .hint()
            .unwrap()
            .split_once("use ")
            .unwrap();
        let advised = format!("COPY t FROM STDIN {}", advice.trim_end_matches('.'));
        assert_eq!(copy_in(&nodes.a, &advised, data, 9).await.unwrap(), 1);
    }
}
