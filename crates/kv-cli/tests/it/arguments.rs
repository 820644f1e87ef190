//! What addresses, times and the flags of `dev` mean.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Parser;
use kv_cli::address::endpoint;
use kv_cli::args::{Action, Cli, ttl};
use kv_cli::dev::{CONSOLE_ADDRESS, console_address, even_splits, options};

#[test]
fn missing_parts_are_filled_in() {
    for (typed, meant) in [
        ("router", "router:7400"),
        (" router:1 ", "router:1"),
        ("http://router/", "http://router:7400"),
        ("https://router:9", "https://router:9"),
        ("::1", "[::1]:7400"),
        ("[::1]", "[::1]:7400"),
        ("[::1]:9", "[::1]:9"),
        (":9", "127.0.0.1:9"),
        ("7401", "127.0.0.1:7401"),
    ] {
        assert_eq!(endpoint(typed, true).unwrap(), meant);
    }
}

#[test]
fn times_have_units_and_are_above_zero() {
    for (text, ms) in [
        ("2", 2_000),
        ("0.5", 500),
        ("250ms", 250),
        ("3s", 3_000),
        ("2m", 120_000),
    ] {
        assert_eq!(ttl(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    assert_eq!(ttl("30d"), Ok(Duration::from_secs(30 * 86_400)));
    for text in ["", "0", "-1", "d", "1w", "inf", "NaN", "1e99"] {
        assert!(ttl(text).is_err(), "{text}");
    }
}

#[test]
fn read_committed_is_on_only_with_its_flag() {
    let settings = |words: &[&str]| match Cli::parse_from(words).action {
        Some(Action::Dev(dev)) => Some(options(&dev).unwrap().sql_settings),
        _ => None,
    };
    assert_eq!(settings(&["kv-cli", "dev"]), Some(Vec::new()));
    let on = ("meridian.read_committed".to_owned(), "on".to_owned());
    assert_eq!(settings(&["kv-cli", "dev", "--read-committed"]), Some(vec![on]));
}

#[test]
fn the_console_is_on_and_local_unless_the_flags_differ() {
    let console = |flags: &[&str]| {
        let words = ["kv-cli", "dev"].into_iter().chain(flags.iter().copied());
        match Cli::try_parse_from(words).ok()?.action {
            Some(Action::Dev(dev)) => console_address(&dev).ok(),
            _ => None,
        }
    };
    assert_eq!(console(&[]), Some(Some(CONSOLE_ADDRESS)));
    assert_eq!(console(&["--console", "localhost"]), Some(Some(CONSOLE_ADDRESS)));
    assert_eq!(console(&["--no-console"]), Some(None));
    assert_eq!(console(&["--no-console", "--console", ":1"]), None);
    assert_eq!(console(&["--console", "0.0.0.0:1"]), None);
    let everywhere = SocketAddr::from(([0, 0, 0, 0], 1));
    assert_eq!(
        console(&["--console", "0.0.0.0:1", "--secure"]),
        Some(Some(everywhere))
    );
}

#[test]
fn ranges_divide_the_letters_evenly() {
    assert_eq!(even_splits(1), Vec::<String>::new());
    assert_eq!(even_splits(2), ["n"]);
    assert_eq!(even_splits(4), ["gn", "n", "tn"]);
    let many = even_splits(64);
    assert!(many.is_sorted() && many.len() == 63, "{many:?}");
}
