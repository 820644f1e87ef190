use super::*;

#[test]
fn defaults_are_canonical_and_names_unique() {
    for setting in SETTINGS {
        assert_eq!(
            setting.parse(setting.default).as_deref(),
            Ok(setting.default),
            "{}",
            setting.name
        );
        assert!(!server::is_absent(setting.name), "{}", setting.name);
    }
    assert!(SETTINGS.is_sorted_by(|a, b| a.name.to_lowercase() < b.name.to_lowercase()));
    assert!(table::READ_BY_BINDER.iter().all(|name| find(name).is_some()));
}

#[test]
fn lists_of_identifiers() {
    let names = |list| special::identifiers(list).map(|names| names.join("|"));
    assert_eq!(
        names(r#" Shop , "A,""b", $user"#).as_deref(),
        Some(r#"shop|A,"b|$user"#)
    );
    for malformed in ["a,", ",a", "a b", "\"a"] {
        assert_eq!(names(malformed), None, "{malformed}");
    }
}

#[test]
fn values_that_would_be_ignored_are_refused() {
    let context = Context::default();
    let code = |name, value| {
        context
            .check_setting(name, Some(value))
            .err()
            .map(|error| error.code)
    };
    assert_eq!(code("log_statement", "none"), None);
    assert_eq!(code("log_statement", "all"), Some("0A000"));
    assert_eq!(code("client_encoding", "LATIN1"), Some("0A000"));
    assert_eq!(code("shared_buffers", "1GB"), Some("55P02"));
}

#[test]
fn repeated_requests_replace_each_other() {
    let context = Context::default();
    for (value, is_local) in [("a", true), ("b", false), ("c", true), ("d", true)] {
        assert_eq!(
            context.set_config("App.x", Some(value), is_local).as_deref(),
            Ok(value)
        );
    }
    let kept: Vec<String> = context
        .take_requests()
        .into_iter()
        .map(|request| request.value)
        .collect();
    assert_eq!(kept, ["b", "d"]);
}
