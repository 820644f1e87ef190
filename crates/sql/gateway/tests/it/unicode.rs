//! Indexes store what the Unicode tables say, so no compiler and no library may change them.

use std::path::Path;

use crate::server::{Server, rows};

/// The checksums are those of 0.1.15, built with Rust 1.95. If one differs, stored indexes would
/// miss rows: keep the old tables instead of recording a new one.
#[tokio::test]
async fn the_tables_are_those_with_which_keys_were_stored() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE EXTENSION pg_trgm; CREATE EXTENSION citext").await;
    // Unassigned characters too, but not the long runs of ideographs and syllables.
    let ranges = [0x80..0x3400, 0xa000..0xac00, 0xf900..0x2_0000, 0x3_23b0..0x3_3500];
    let text: String = ranges.into_iter().flatten().filter_map(char::from_u32).collect();
    for (expression, checksum) in [
        ("lower(s) || upper(s) || initcap(s)", "a07ccdcb"),
        (
            r#"lower(s COLLATE "und-x-icu") || upper(s COLLATE "und-x-icu") || initcap(s COLLATE "und-x-icu")"#,
            "c0b64ed9",
        ),
        ("normalize(s, NFKD) || normalize(s, NFC)", "74c21fdf"),
        ("regexp_replace(s, '[[:alpha:]]+', '', 'g')", "aa4ea5a5"),
        (
            "regexp_replace(s, '[[:upper:][:punct:][:space:]]+', '', 'g')",
            "a1854838",
        ),
        ("show_trgm(s)::text", "b954a0e1"),
        ("to_tsvector('simple', s)::text", "85895d42"),
    ] {
        let query = format!("SELECT left(md5({expression}), 8) FROM (SELECT '{text}'::text) t(s)");
        assert_eq!(rows(&client, &query).await, [checksum], "{expression}");
    }
    let query = r#"SELECT U&'\A7CE'::citext = U&'\A7CF', lower('Σ ΑΣ ΑΣΑ Α.Σ ΑΣ.Α' COLLATE "und-x-icu")"#;
    assert_eq!(rows(&client, query).await, ["t|σ ας ασα α.ς ασ.α"]);
}

/// The methods of `char` and `str` whose results change with the version of Unicode.
const METHODS: [&str; 7] = [
    "is_alphabetic",
    "is_alphanumeric",
    "is_lowercase",
    "is_numeric",
    "is_uppercase",
    "to_lowercase",
    "to_uppercase",
];

fn find_calls(path: &Path, forms: &[String], found: &mut Vec<String>) {
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            find_calls(&entry.unwrap().path(), forms, found);
        }
    } else if path.extension() == Some("rs".as_ref()) && !path.ends_with("tests.rs") {
        let source = std::fs::read_to_string(path).unwrap();
        let used = forms.iter().filter(|form| source.contains(*form));
        found.extend(used.map(|form| format!("{}: {form}", path.display())));
    }
}

#[test]
fn the_crates_that_compute_values_use_no_table_of_the_compiler() {
    let forms = METHODS.map(|name| {
        [
            format!(".{name}()"),
            format!("char::{name}"),
            format!("str::{name}"),
        ]
    });
    let mut found = Vec::new();
    for name in ["types", "functions", "ir"] {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR"))
            .with_file_name(name)
            .join("src");
        assert!(sources.is_dir(), "{name}");
        find_calls(&sources, forms.as_flattened(), &mut found);
    }
    assert!(
        found.is_empty(),
        "use meridian_sql_types::unicode, or the methods for ASCII: {found:#?}"
    );
}
