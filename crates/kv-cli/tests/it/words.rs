//! How input is split into words, and how bytes are escaped.

use kv_cli::text::escape;
use kv_cli::words::{SplitError, Word, split};

fn texts(input: &str) -> Vec<Vec<String>> {
    let statements = split(input).unwrap();
    let text = |word: Word| escape(&word.bytes);
    statements
        .into_iter()
        .map(|words| words.into_iter().map(text).collect())
        .collect()
}

#[test]
fn statements_and_words() {
    assert_eq!(
        texts("put a 1; get a\n\n;;scan ''"),
        [vec!["put", "a", "1"], vec!["get", "a"], vec!["scan", ""]]
    );
    assert_eq!(texts("put 'a;b' \"c\nd\""), [["put", "a;b", "c\\nd"]]);
    assert_eq!(
        texts("put a\\ b\\;c \\x00\\xfF"),
        [["put", "a b;c", "\\x00\\xff"]]
    );
    assert_eq!(
        texts("put pre'fix '\"ed\\\"\" 'it''s'"),
        [["put", "prefix ed\"", "its"]]
    );
    assert_eq!(
        texts("# all of this is a comment; get a\nget b # and this\nget c#d"),
        [["get", "b"], ["get", "c#d"]]
    );
    assert_eq!(texts(" \t "), Vec::<Vec<String>>::new());
}

#[test]
fn open_quotes_ask_for_more() {
    for input in ["put a 'x", "put a \"x\ny", "put a x\\", "put 'a\\'"] {
        let expect = if input.ends_with("\\'") {
            None
        } else {
            Some(SplitError::Incomplete)
        };
        assert_eq!(split(input).err(), expect, "{input}");
    }
}

#[test]
fn wrong_escapes_are_refused() {
    for input in ["get \\xg0", "get \"\\x1\"", "get \\q"] {
        assert!(matches!(split(input), Err(SplitError::Malformed(_))), "{input}");
    }
}

#[test]
fn quoted_words_are_not_keywords() {
    let statements = split("GET 'get' g\\et").err();
    assert!(matches!(statements, Some(SplitError::Malformed(_))));
    let statements = split("GET 'get'").unwrap();
    assert!(statements[0][0].is("get") && !statements[0][1].is("get"));
}

#[test]
fn escaped_text_can_be_typed_again() {
    let every: Vec<u8> = (0..=255).collect();
    for bytes in [
        &b"plain"[..],
        "sch\u{f6}n \u{1f600}".as_bytes(),
        b"a\\b\n\"q\"",
        b"\xff\xfe",
        &every,
        b"",
    ] {
        let shown = escape(bytes);
        assert!(!shown.contains('\n'));
        let typed = format!("\"{}\"", shown.replace('"', "\\\""));
        assert_eq!(split(&typed), Ok(vec![vec![Word::quoted(bytes)]]), "{shown}");
    }
    assert_eq!(escape(b"a\xffb\x00"), "a\\xffb\\x00");
}
