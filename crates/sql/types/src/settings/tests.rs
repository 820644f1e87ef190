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
    assert_eq!(code("log_lock_waits", "off"), None);
    assert_eq!(code("log_lock_waits", "on"), Some("0A000"));
    assert_eq!(code("client_encoding", "JOHAB"), Some("0A000"));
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
        .map(|request| request.value.to_string())
        .collect();
    assert_eq!(kept, ["b", "d"]);
}

#[test]
fn the_default_isolation_level_follows_read_committed_unless_it_is_set() {
    let mut context = Context::default();
    let mut set = |name, value, is_local| {
        let value = context.check_setting(name, value).unwrap();
        context.assign_setting(name, &value, is_local).unwrap();
        let during = context.settings.text(DEFAULT_ISOLATION).to_owned();
        context.end_local_settings().unwrap();
        during
    };
    assert_eq!(set(DEFAULT_ISOLATION, Some("serializable"), true), "serializable");
    assert_eq!(set(READ_COMMITTED, Some("on"), false), "read committed");
    assert_eq!(
        set(DEFAULT_ISOLATION, Some("repeatable read"), false),
        "repeatable read"
    );
    assert_eq!(set(READ_COMMITTED, Some("on"), false), "repeatable read");
    assert_eq!(set(DEFAULT_ISOLATION, None, false), "read committed");
    assert_eq!(set(READ_COMMITTED, None, false), "repeatable read");
}

#[test]
fn defaults_of_a_process_are_checked() {
    let code = |name, value| check_default(name, value).err().map(|error| error.code);
    assert_eq!(code("Meridian.Read_Committed", "true"), None);
    assert_eq!(code("app.tenant", "a"), None);
    assert_eq!(code("meridian.read_commited", "on"), Some("42704"));
    assert_eq!(code("lock_timeout", "soon"), Some("22023"));
    assert_eq!(code("transaction_isolation", "serializable"), Some("55P02"));
}

#[test]
fn each_slot_follows_its_own_setting() {
    let mut settings = Settings::default();
    for (number, name) in (100_i64..).zip(slots::NAMES) {
        assert_eq!(settings.text(name), find(name).unwrap().default, "{name}");
        settings.publish(name, &number.to_string());
        assert_eq!(settings.integer(name), number, "{name}");
    }
}

#[test]
fn the_generation_returns_with_the_values_that_plans_depend_on() {
    let mut context = Context::default();
    let first = context.settings.generation().clone();
    context.assign_setting("work_mem", "100", false).unwrap();
    assert_eq!(*context.settings.generation(), first);
    context.assign_setting("search_path", "other", true).unwrap();
    assert_ne!(*context.settings.generation(), first);
    context.end_local_settings().unwrap();
    assert_eq!(*context.settings.generation(), first);
}
