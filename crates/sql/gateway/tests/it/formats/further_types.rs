//! `ltree`, `xml` and `macaddr8`, which came with cluster version 21.

use meridian_types::ClusterVersion;

use super::{error_code, is_to_be_written, load, rows, write_fixture};
use crate::embedded::{Embedded, Layout};

const SCHEMA: &str = "
    CREATE EXTENSION ltree; CREATE EXTENSION fuzzystrmatch;
    CREATE TABLE t (path ltree PRIMARY KEY, paths ltree[], q lquery, words ltxtquery, body xml, mac macaddr8 UNIQUE);
    CREATE INDEX t_path ON t USING gist (path); CREATE INDEX t_paths ON t USING gist (paths);
    CREATE INDEX t_sound ON t (dmetaphone(path::text));
    INSERT INTO t VALUES ('a.B-1', '{x.y}', 'a.*{1}', 'a&!b', '<p n=\"1\"/>', '010203040506'), ('a-', NULL, NULL, NULL, NULL, NULL);
    CREATE VIEW v AS SELECT xmlelement(name e, xmlattributes(n), mac) FROM t, xmltable('/p' PASSING body COLUMNS n int PATH '@n');
";

#[tokio::test]
async fn values_entries_and_definitions_are_read() {
    if is_to_be_written("further-types") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, SCHEMA).await;
        write_fixture("further-types", &cluster, Vec::new()).await;
    }
    let (cluster, _) = load("further-types").await;
    let row = "a.B-1|{x.y}|a.*{1}|a & !b|<p n=\"1\"/>|01:02:03:ff:fe:04:05:06";
    for (condition, index) in [
        ("path <@ 'a'", "t_path"),
        ("path @ 'b-1@'", "t_path"),
        ("paths ~ 'x.*'", "t_paths"),
        ("dmetaphone(path::text) = 'AP'", "t_sound"),
        ("mac = '010203040506'", "t_mac_key"),
    ] {
        let query = |verb| format!("SET enable_seqscan = off; {verb} SELECT * FROM t WHERE {condition}");
        assert_eq!(rows(&cluster, &query("")).await, [row], "{condition}");
        assert!(
            rows(&cluster, &query("EXPLAIN")).await.concat().contains(index),
            "{condition}"
        );
    }
    assert_eq!(
        rows(&cluster, "TABLE v").await,
        ["<e n=\"1\">01:02:03:ff:fe:04:05:06</e>"]
    );
    assert_eq!(error_code(&cluster, "INSERT INTO t VALUES ('a-')").await, "23505");
}

#[tokio::test]
async fn they_are_stored_only_with_the_cluster_version() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.set_version(ClusterVersion::FURTHER_OBJECTS.0 - 1);
    let statements = [
        "CREATE EXTENSION ltree",
        "CREATE TABLE x (a xml)",
        "CREATE TABLE m (a macaddr8[])",
        "CREATE DOMAIN d AS xml",
        "CREATE VIEW v AS SELECT xmlcomment('a')",
        "CREATE INDEX ON t (soundex(a))",
        "ALTER TABLE t ADD CHECK (xml_is_well_formed_content(a))",
        "ALTER TABLE t ADD b text DEFAULT '010203040506'::macaddr8::text",
        "CREATE VIEW tested AS SELECT xpath_exists('/a', '<a/>')",
        "CREATE VIEW parsed AS SELECT n FROM xmltable('/a' PASSING '<a/>' COLUMNS n int)",
        "CREATE POLICY p ON t USING (levenshtein(a, 'a') < 2)",
    ];
    let allowed = "CREATE EXTENSION fuzzystrmatch; CREATE TABLE t (a text); SELECT soundex('a'), 'a'::xml";
    rows(&cluster, allowed).await;
    for statement in statements {
        assert_eq!(error_code(&cluster, statement).await, "0A000", "{statement}");
    }
    cluster.relay.set_version(ClusterVersion::FURTHER_OBJECTS.0);
    rows(&cluster, &statements.join(";")).await;
}
