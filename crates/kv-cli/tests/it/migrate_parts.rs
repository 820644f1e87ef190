//! The parts of `migrate` that need no server.

use clap::Parser;
use kv_cli::args::{Action, Cli};
use kv_cli::login::Credentials;
use kv_cli::migrate::args::Addresses;
use kv_cli::migrate::check::surroundings::differences;
use kv_cli::migrate::check::{refusal, relation, verdict};
use kv_cli::migrate::definitions::Difference;
use kv_cli::migrate::dump::{major_version, split};
use kv_cli::migrate::follow::{Health, MAX_FAILURES};
use kv_cli::migrate::relations::{Kind, Relation};
use kv_cli::migrate::state::{Phase, State};
use meridian_postgres::client::Environment;
use meridian_sql_publisher::conninfo::{Conninfo, SslMode};
use meridian_sql_types::SqlError;

fn addresses(words: &[&str], variables: &[(&str, &str)], credentials: &Credentials) -> Addresses {
    let cli = Cli::try_parse_from(["kv-cli", "migrate"].iter().chain(words)).unwrap();
    let Some(Action::Migrate(args)) = cli.action else {
        panic!("another command");
    };
    let endpoints = ["https://north:7400".to_owned()];
    let environment = Environment {
        variables: variables
            .iter()
            .map(|&(name, value)| (name.into(), value.into()))
            .collect(),
        ..Environment::default()
    };
    args.addresses(&environment, &endpoints, credentials).unwrap()
}

#[test]
fn the_subscription_gets_the_password_and_demands_of_the_environment_at_its_own_address() {
    let words = [
        "postgres://ann@old/shop",
        "--source-for-cluster",
        "postgres://inner:6432",
    ];
    let variables = [
        ("PGPASSWORD", r"it's \ odd"),
        ("PGUSER", "bob"),
        ("PGSSLMODE", "verify-ca"),
        ("PGSSLROOTCERT", "/none/ca.crt"),
        ("PGCHANNELBINDING", "require"),
    ];
    let found = addresses(&words, &variables, &Credentials::default());
    let given = Conninfo::parse(&found.for_subscription(&found.source)).unwrap();
    assert_eq!(
        given.to_string(),
        "host=inner port=6432 dbname=shop user=ann sslmode=verify-ca sslrootcert=/none/ca.crt \
         channel_binding=require"
    );
    assert_eq!(given.get("password"), Some(r"it's \ odd"));
    assert_eq!(found.target.get("password"), None);
}

#[test]
fn the_target_is_on_the_endpoints_host_and_a_password_goes_only_with_its_user() {
    let credentials = Credentials {
        ca: Some("ca.crt".into()),
        certificate: None,
        login: Some(("root".to_owned(), "secret".to_owned())),
        user: Some("root".to_owned()),
    };
    let target = addresses(&["postgres://ann@old/shop"], &[], &credentials).target;
    assert_eq!((target.get("host"), target.port()), (Some("north"), 5433));
    assert_eq!(target.sslmode(), SslMode::VerifyFull);
    assert_eq!(target.get("password"), Some("secret"));
    let words = ["postgres://ann@old/shop", "--to", "postgres://bob@south/app"];
    assert_eq!(addresses(&words, &[], &credentials).target.get("password"), None);
}

#[test]
fn only_unsupported_objects_can_be_skipped() {
    let of = |code, message: &str| refusal("table t", &SqlError::new(code, message));
    let lacking = [of("0A000", "xml is not supported").unwrap()];
    assert!(verdict(&lacking, false).is_err());
    assert!(verdict(&lacking, true).is_ok());
    let role = [of("42704", "role \"ann\" does not exist").unwrap()];
    assert!(verdict(&role, true).is_err());
    for code in ["54000", "53200", "40001", "08006", "XX000"] {
        assert_eq!(of(code, "failed"), None, "{code}");
    }
}

#[test]
fn a_sequence_needs_only_to_be_readable() {
    let of = |kind| Relation {
        name: r#""public"."t""#.to_owned(),
        shown: "public.t".to_owned(),
        kind,
        estimated_rows: 0,
        is_owned: false,
        is_readable: true,
        hides_rows: false,
        has_replica_identity: false,
        columns: String::new(),
        column_count: 0,
        key: None,
        has_generated_identity: false,
    };
    assert!(relation(&of(Kind::Sequence)).is_empty());
    let findings = relation(&of(Kind::Table));
    assert_eq!(findings.len(), 2);
    assert!(
        findings[1]
            .advice
            .ends_with("ALTER TABLE public.t REPLICA IDENTITY FULL")
    );
}

#[test]
fn a_dumped_definition_is_reported_if_it_differs_in_more_than_layout() {
    for (target, count) in [(Some("SELECT 2"), 1), (Some(" SELECT\n  1"), 0), (None, 0)] {
        let found = Difference {
            name: "query of view public.v",
            source: Some("SELECT 1"),
            target,
        };
        assert_eq!(differences(&[found], true).len(), count, "{target:?}");
    }
}

#[test]
fn semicolons_within_quotes_bodies_and_rules_end_no_statement() {
    let texts = [
        "SET row_security = off;\n",
        "CREATE FUNCTION f() RETURNS int\n    AS $_$\n-- it's $$;\n\\x;\nBEGIN ATOMIC\n$_$;\n",
        "COMMENT ON TABLE \"é;\n(\" IS 'it''s;\n\n-- Name: no; Type: NO; Schema: -; Owner: -\n';\n",
        "CREATE FUNCTION g(int) RETURNS int\n    BEGIN ATOMIC\n SELECT $1;\n SELECT\n  CASE\n  END;\nEND;\n",
        "CREATE RULE r AS ON DELETE TO t DO ( NOTIFY a;\n NOTIFY b;\n);\n",
    ];
    let header = "--\n-- Name: f(); Type: FUNCTION; Schema: public; Owner: -\n--\n\n";
    let dump = format!(
        "\\restrict x\n\n{}{header}{}\\unrestrict x\n",
        texts[0],
        texts[1..].join("\n")
    );
    let statements = split(&dump);
    let found: Vec<_> = statements
        .iter()
        .map(|statement| statement.text.as_str())
        .collect();
    assert_eq!(found, texts);
    assert_eq!(statements[4].object, "function f() in the schema public");
}

#[test]
fn a_real_dump_loses_no_statement() {
    let dump = include_str!("../../../../e2e/sql-clients/shop.dump.sql");
    let schema = dump.split("-- Data for Name").next().unwrap();
    let creations = |text: &str| text.lines().filter(|line| line.starts_with("CREATE ")).count();
    let statements = split(schema);
    let found = statements
        .iter()
        .filter(|statement| statement.text.starts_with("CREATE "));
    assert_eq!(found.count(), creations(schema));
    assert!(creations(schema) > 20);
}

#[test]
fn versions_of_releases_and_betas() {
    assert_eq!(
        major_version("pg_dump (PostgreSQL) 15.20 (Debian 15.20-0+deb12u1)\n"),
        Some(15)
    );
    assert_eq!(major_version("pg_dump (PostgreSQL) 19beta1"), Some(19));
}

#[test]
fn only_new_errors_without_progress_end_the_wait() {
    let mut health = Health::default();
    assert!(!health.is_hopeless(0, 100, Some("23514")));
    assert!(health.is_hopeless(0, 101, Some("23514")));
    assert!(!health.is_hopeless(0, 101, Some("08006")));
    assert!(health.is_hopeless(0, 100 + MAX_FAILURES, Some("08006")));
    assert!(!health.is_hopeless(1, 100 + MAX_FAILURES, Some("08006")));
}

#[test]
fn the_second_format_stays_readable() {
    let comment = concat!(
        r#"{"source":"7/16384","phase":"suspending","left_out":[],"omits_owners":true,"#,
        r#""accepted":["01e1ac61cd53cb8a"],"suspended":[{"name":"n","source":"s","target":"t","#,
        r#""restoration":"r","validation":null}]}"#
    );
    let state = State::parse("meridian_migrate_0000002a", comment).unwrap();
    let difference = Difference {
        name: "index i",
        source: Some("s"),
        target: None,
    };
    assert!(state.accepted.contains(&difference.fingerprint()));
    assert_eq!(serde_json::to_string(&state).unwrap(), comment);
}

#[test]
fn the_first_format_stays_readable() {
    let comment = r#"{"source":"7/16384","phase":"cut_over","left_out":["\"a\".\"b\""]}"#;
    let state = State::parse("meridian_migrate_0000002a", comment).unwrap();
    assert_eq!(
        (state.name.as_str(), state.phase),
        ("meridian_migrate_0000002a", Phase::CutOver)
    );
    assert!(state.left_out.contains(r#""a"."b""#));
    assert_eq!(serde_json::to_string(&state).unwrap(), comment);
}
