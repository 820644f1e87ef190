//! Files as people and programs save them, and the advice for those that are refused.

use std::collections::BTreeSet;
use std::fs;

use crate::{FILES, Server, advice, sh};

/// The file, what is stored, and what the import says about it.
const IMPORTED: &[(&str, &str, &str)] = &[
    ("array.json", "a=1 b=2", ""),
    ("blank-lines.csv", "a=1 b=2", ""),
    ("bom.csv", "a=1", ""),
    ("bom.jsonl", "a=1", ""),
    ("comma-only-lines.csv", "a=1", ""),
    ("cr.csv", "a=1 b=2", ""),
    ("data.csv.gz", "a=1 b=2", "compression: gzip"),
    ("dup.csv", "a=3", "repeated keys, such as a"),
    ("excel-cp1252.csv", "a=Zoë", "encoding: Windows-1252"),
    ("excel-semicolon.csv", "a=1 b=2,5", "separator: semicolon"),
    ("excel-sep-line.csv", "a=1", "separator: semicolon"),
    ("excel-utf16.csv", "a=Zoë", "encoding: UTF-16LE"),
    ("extra-cols.csv", "a=1", "ignored columns: ttl"),
    ("header-case.csv", "a=1 b=2", ""),
    ("header-order.csv", "a=1 b=2", ""),
    ("int-key.jsonl", "1=x", ""),
    ("list.txt", "a=1", ""),
    ("map.json", "a=1 b=2", "records: the members of one object"),
    ("no-header.csv", "a=1 b=2", "header: none"),
    ("numbers.jsonl", "a=1", ""),
    ("objects.jsonl", r#"a={"x":1}"#, ""),
    ("pretty-object.json", "a=1", ""),
    ("pretty.json", "a=1", ""),
    ("quoted-newline.csv", "a=one\r\ntwo", ""),
    ("space-quote.csv", "a=x b=y, z", "blanks around fields"),
    ("tabs.tsv", "a=1", "separator: tab"),
    ("title-above.csv", "a=1", "header: line 3"),
];

const ASIDE: &str = "to set all bad records aside";
const WITHOUT: &str = "to continue without this record";
const PEOPLE: &str = r#"1={"name":"Ann","email":"ann@x.org"} 2={"name":"Bob","email":"bob@x.org"}"#;

/// The file, the error, the advice to follow, and what is stored after that.
#[rustfmt::skip]
const REFUSED: &[[&str; 4]] = &[
    ["base64-col.csv", "line 2: the column base64", WITHOUT, "b=hello"],
    ["dup-value-col.csv", "2 and 3 are both called value", "to use column 3", "a=2"],
    ["inner-quote.csv", "line 3, column 7: text follows", ASIDE, "a=5\" pipe c=3"],
    ["long-key.csv", "line 3: the key has", WITHOUT, "later=1 ok=1"],
    ["missing-value.csv", "line 3, column 2: the line ends", WITHOUT, "a= c=3"],
    ["people.csv", "id, name, email", "to store one column", "1=ann@x.org 2=bob@x.org"],
    ["people.csv", "id, name, email", "to store all others as JSON", PEOPLE],
    ["ragged-extra.csv", "line 3, column 9: 3 fields", ASIDE, "a=1 c=3"],
    ["ragged.txt", "line 3, column 2: the line ends", ASIDE, "a=1 c=3"],
    ["unclosed-quote.csv", "line 2, column 3: the quote", WITHOUT, "b=2 c=3 d=4"],
];

#[test]
fn every_file_has_a_test() {
    let tested = IMPORTED
        .iter()
        .map(|case| case.0)
        .chain(REFUSED.iter().map(|case| case[0]));
    let tested: BTreeSet<_> = tested.chain(["stray-quote-1000.csv", "typeahead.txt"]).collect();
    for entry in fs::read_dir(FILES).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(name.starts_with('.') || tested.contains(&*name), "{name}");
    }
}

#[tokio::test]
async fn ordinary_files_are_imported_by_name_and_from_standard_input() {
    for (name, stored, note) in IMPORTED {
        let path = format!("{FILES}/{name}");
        for file in [&path, "-"] {
            let server = Server::start().await;
            let run = server
                .run_with(&["import", file], &fs::read(&path).unwrap())
                .await;
            let first = if note.is_empty() { "imported" } else { note };
            assert!(run.expect(0, "").starts_with(first), "{name}: {run:?}");
            assert_eq!(server.stored().await, *stored, "{name}");
        }
    }
}

async fn follow(content: &[u8], error: &str, when: &str, stored: &str) {
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("it's $mine");
    fs::write(&file, content).unwrap();
    let run = server.run(&["import", file.to_str().unwrap()]).await;
    assert!(run.expect(1, "").contains(error), "{error}: {run:?}");
    sh(dir.path(), advice(&run.stderr, when)).await.expect(0, "");
    assert_eq!(server.stored().await, stored, "{run:?}");
}

#[tokio::test]
async fn the_advice_for_a_refused_file_works_when_pasted() {
    for [name, error, when, stored] in REFUSED {
        follow(&fs::read(format!("{FILES}/{name}")).unwrap(), error, when, stored).await;
    }
}

#[tokio::test]
async fn both_readings_of_an_ambiguous_file_are_offered() {
    let (text, error) = (b"sky,blue\ntree,green\n", "the header or a record");
    follow(text, error, "begin below it", "tree=green").await;
    follow(text, error, "all lines are records", "sky=blue tree=green").await;
    follow(b"a,1\nkey,value\nz,2\n", error, "begin below it", "z=2").await;
    follow(
        b"Report,\n,\na,1\n",
        "a title or a record",
        "it is a title",
        "a=1",
    )
    .await;
    follow(
        b"a,\nb,1\n",
        "a title or a record",
        "all lines are records",
        "a= b=1",
    )
    .await;
    follow(
        b"// mine\n{\"key\":1,\"value\":2}",
        "line 1: not JSON",
        WITHOUT,
        "1=2",
    )
    .await;
    let (text, error) = (b"a;1,5\nb;2,5\n", "comma or semicolon");
    follow(text, error, "it is the comma", "a;1=5 b;2=5").await;
    follow(text, error, "it is the semicolon", "a=1,5 b=2,5").await;
    let (text, error) = (br#"{"id":1,"age":2}"#, "a map or one record");
    follow(text, error, "each name is a key", "age=2 id=1").await;
    follow(text, error, "it is one record", r#"1={"age":2}"#).await;
    follow(br#"{"x":[{"id":1,"v":2}]}"#, "a map or", "has the records", "1=2").await;
    follow(br#"[{"a b":1,"c":2}]"#, "either field", "the second", "2=1").await;
    follow(
        b"key,value\na,\xc3\xa9\nb,\xe9\n",
        "mixes",
        "rest is Windows-1252",
        "a=é b=é",
    )
    .await;
}

#[tokio::test]
async fn a_stray_quote_costs_one_record_which_can_be_corrected() {
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    let run = server
        .run(&["import", &format!("{FILES}/stray-quote-1000.csv")])
        .await;
    let error = "line 12, column 11: the quote that opens here is never closed: \"Wow";
    assert!(run.expect(1, "").contains(error), "{run:?}");
    sh(dir.path(), advice(&run.stderr, ASIDE)).await.expect(0, "");
    server.run(&["count"]).await.expect(0, "999\n");
    let path = dir.path().join("rejected-1.txt");
    let (rejected, path) = (fs::read_to_string(&path).unwrap(), path.to_str().unwrap());
    assert_eq!(rejected, "key,value\nitem/0010,\"Wow, a bargain\n");
    fs::write(path, rejected.replace("bargain", "bargain\"")).unwrap();
    server
        .run(&["import", path, "--skip-errors", path])
        .await
        .expect(2, "");
    server.run(&["import", path]).await.expect(0, "");
    server.run(&["count"]).await.expect(0, "1000\n");
}

#[tokio::test]
async fn the_shell_imports_and_exports_and_gives_advice_in_its_own_syntax() {
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("it's; mine");
    fs::copy(format!("{FILES}/people.csv"), &file).unwrap();
    let run = server
        .run(&["-e", &format!("import {file:?} --format csv")])
        .await;
    server
        .run(&["-e", advice(run.expect(1, ""), "as JSON")])
        .await
        .expect(0, "");
    assert_eq!(server.stored().await, PEOPLE);
    let run = server.run_with(&[], b"import -\n").await;
    assert!(run.expect(2, "").contains("-e 'import -'"));
    let run = server
        .run_with(&["-e", "import -; export - --prefix a --format csv"], b"a,1")
        .await;
    run.expect(0, "key,value,base64\na,1,\n");
    let run = server.run(&["-e", "begin; export -"]).await;
    assert!(run.expect(1, "").contains("open transaction"));
}

#[tokio::test]
async fn an_export_keeps_pipes_links_and_modes() {
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    server.client().put("a", "1").await.unwrap();
    let export = format!("\"$KV\" --endpoint {} export", server.address);
    let line = "{\"key\":\"a\",\"value\":\"1\"}\n";
    let script = format!("mkfifo pipe; cat pipe & {export} pipe; wait; test -p pipe");
    sh(dir.path(), &script).await.expect(0, line);
    let script = format!("touch f; chmod 640 f; ln -s f link; {export} link; cat $(find f -perm 640)");
    sh(dir.path(), &script).await.expect(0, line);
}

#[tokio::test]
async fn valid_rows_that_may_not_be_meant_so_are_reported() {
    let server = Server::start().await;
    for (text, note) in [
        ("key,value\na,\"5\nb,6\nc,7\"\n", "open in line 2 enclose lines"),
        ("key,value\na,1\nTotal,1\n", "line 3 may be a sum"),
        ("key,value,ttl\na,1\n", "short rows"),
        ("a, 1\n", "blanks around fields: kept"),
        (
            r#"{"key":"a","value":"1"} {"key":"b","value":"1","ttl":6}"#,
            "ignored field: ttl",
        ),
    ] {
        let run = server.run_with(&["import", "-"], text.as_bytes()).await;
        assert!(run.expect(0, "").contains(note), "{run:?}");
    }
}
