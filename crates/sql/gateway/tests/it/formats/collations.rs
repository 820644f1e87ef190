//! Indexes that store sort keys.

use meridian_sql::Datum;
use meridian_sql::catalog::KeyForm;
use meridian_sql_types::collation::Collation;
use meridian_types::ClusterVersion;

use super::{error_code, is_to_be_written, load, rows, write_fixture};
use crate::embedded::{Embedded, Layout};

const OBJECTS: &str = r#"
    CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
    CREATE COLLATION counted (provider = icu, locale = 'de-u-co-phonebk-kn');
    CREATE TABLE account (mail text COLLATE ci PRIMARY KEY, file text COLLATE counted UNIQUE, name char(4) COLLATE "sv_SE");
    CREATE INDEX account_name ON account (name DESC);
    INSERT INTO account VALUES ('Änn', 's10', 'ö'), ('bob', 's9', 'z'), ('人', 'Äf', 'a');
"#;

/// The rows of a query, if an index gives them without a sort.
async fn from_index(cluster: &Embedded, query: &str) -> Option<Vec<String>> {
    let query = |prefix: &str| format!("SET enable_seqscan = off; {prefix} {query}");
    let plan = rows(cluster, &query("EXPLAIN")).await.concat();
    let found = rows(cluster, &query("")).await;
    (plan.contains("Index") && !plan.contains("Sort")).then_some(found)
}

#[tokio::test]
async fn stored_sort_keys_are_found() {
    if is_to_be_written("sort-keys") {
        let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
        rows(&cluster, OBJECTS).await;
        write_fixture("sort-keys", &cluster, Vec::new()).await;
    }
    let (cluster, _) = load("sort-keys").await;
    for (rest, expected) in [
        ("WHERE mail = 'äNN'", "Änn"),
        ("WHERE mail = '人'", "人"),
        ("WHERE file = 'Äf'", "人"),
        ("WHERE file > 's8' ORDER BY file LIMIT 1", "bob"),
        ("WHERE file = (SELECT max(file) FROM account)", "Änn"),
        ("WHERE name > 'z' ORDER BY name LIMIT 1", "Änn"),
    ] {
        let found = from_index(&cluster, &format!("SELECT mail FROM account {rest}")).await;
        assert_eq!(found, Some(vec![expected.to_owned()]), "{rest}");
    }
    assert_eq!(
        error_code(&cluster, "INSERT INTO account VALUES ('BOB')").await,
        "23505"
    );
    // PostgreSQL 15 lets this change leave a row without its referenced one.
    rows(
        &cluster,
        "CREATE TABLE post (mail text REFERENCES account); INSERT INTO post VALUES ('BOB')",
    )
    .await;
    assert_eq!(
        error_code(&cluster, "ALTER TABLE account ALTER mail TYPE text").await,
        "23503"
    );
}

#[tokio::test]
async fn an_older_index_keeps_its_byte_order_until_a_reindex() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    cluster.relay.set_version(ClusterVersion::FURTHER_OBJECTS.0 - 1);
    assert_eq!(error_code(&cluster, OBJECTS).await, "0A000");
    assert_eq!(
        error_code(&cluster, "CREATE DATABASE d ENCODING 'SQL_ASCII'").await,
        "0A000"
    );
    assert_eq!(
        error_code(&cluster, "CREATE DATABASE d TEMPLATE meridian").await,
        "0A000"
    );
    let create = r#"CREATE TABLE t (n int, s text COLLATE "de-x-icu") PARTITION BY LIST (n); CREATE INDEX ON t (s);
        CREATE TABLE old PARTITION OF t FOR VALUES IN (1); INSERT INTO t VALUES (1, 'a'), (1, 'D')"#;
    rows(&cluster, create).await;
    cluster.relay.set_version(ClusterVersion::SUPPORTED.0);
    rows(
        &cluster,
        "CREATE TABLE new PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2, 'B'), (2, 'c')",
    )
    .await;
    for (rest, expected) in [
        ("ORDER BY s LIMIT 3", "aBc"),
        (
            r#"WHERE s COLLATE "C" < 'b' ORDER BY s COLLATE "C" LIMIT 3"#,
            "BDa",
        ),
        ("WHERE s IN ('c', 'D') ORDER BY s", "cD"),
    ] {
        let query = format!("SET enable_seqscan = off; SELECT s FROM t {rest}");
        assert_eq!(rows(&cluster, &query).await.concat(), expected, "{rest}");
    }
    let first = "SELECT s FROM old ORDER BY s LIMIT 1";
    assert_eq!(from_index(&cluster, first).await, None);
    rows(&cluster, "REINDEX TABLE old").await;
    assert_eq!(from_index(&cluster, first).await, Some(vec!["a".to_owned()]));
}

/// ICU4X does not promise its sort keys from one version to the next. If this checksum differs,
/// stored indexes would miss rows: keep the old library instead of recording a new one.
#[test]
fn the_sort_keys_are_those_that_indexes_store() {
    let mut checksum = 0_u64;
    let mut add = |collation: Collation, text: &str| {
        let (mut form, mut key) = (KeyForm::default(), Datum::text(text));
        form.collated.push((Vec::new(), collation));
        form.normalize(&mut key);
        let Datum::Bytea(key) = key else {
            panic!("{collation:?} has no sort key")
        };
        checksum = key.iter().fold(checksum, |sum, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
        });
    };
    let characters = |step: usize| String::from_iter((1..0x2_0000).step_by(step).filter_map(char::from_u32));
    add(Collation::of_icu("und", true).unwrap(), &characters(1));
    let sample = characters(401) + "aA äÄ åæçđıİñöøšüžß ch ll aa dzs й ґ ё 9 10 a-b";
    // Locales with a region mostly have the rules of their language.
    let is_language =
        |found: &Collation| found.is_icu() && found.locale().is_some_and(|tag| !tag.contains('-'));
    Collation::all()
        .filter(is_language)
        .for_each(|collation| add(collation, &sample));
    for locale in [
        "de-u-co-phonebk",
        "es-u-co-trad",
        "zh-u-co-stroke",
        "zh-Hant",
        "fr-CA",
        "en-US-u-va-posix-kn",
        "und-u-ks-level1-kc",
        "und-u-ks-level2-kn",
        "und-u-ka-shifted-kv-symbol-ks-level4",
        "und-u-kf-upper-ks-identic",
    ] {
        add(Collation::of_icu(locale, false).unwrap(), &sample);
    }
    assert_eq!(checksum, 11_319_030_002_514_148_204);
}
