//! Values, options and addresses as people and scripts give them.

use crate::{Server, run_at, sh};

#[tokio::test]
async fn raw_values_pass_through_files_and_pipes_unchanged() {
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("my file"), b"\xff\0 text\n\n").unwrap();
    let script = r#""$KV" put a '@my file'; "$KV" put b - <'my file'; "$KV" -e "put c @'my file'"
        for key in a b c; do "$KV" get $key --format raw | cmp - 'my file'; done"#;
    sh(
        dir.path(),
        &format!("export MERIDIAN_ENDPOINT={}; {script}", server.address),
    )
    .await
    .expect(0, "");
    server
        .run(&["get", "none", "--format", "raw"])
        .await
        .expect(1, "");
    let run = server.run_with(&["put", "a", "-"], &vec![0; (2 << 20) + 1]).await;
    assert!(run.expect(1, "").contains("the limit of a value"));
}

#[tokio::test]
async fn values_that_look_like_something_else_can_be_stored() {
    let server = Server::start().await;
    let run = server.run(&["put", "a", "@ann"]).await;
    assert!(run.expect(1, "").contains("add --literal"));
    server.run(&["put", "a", "@ann", "--literal"]).await.expect(0, "");
    server.run(&["put", "--", "b", "-"]).await.expect(0, "");
    server.run(&["put", "-1", "-2.5"]).await.expect(0, "");
    server
        .run(&["get", "-1", "a", "b", "--format=raw"])
        .await
        .expect(0, "-2.5\n@ann\n-");
    let unchanged = [
        r#"{"x": "a;\n #b"}"#,
        "[1, 2]",
        "{'x': 1}",
        "{",
        "{a}:b",
        "--all",
        "--",
        "-",
        "-5",
    ];
    let quoted = [
        ("'@ann'", "@ann"),
        ("@ann --literal", "@ann"),
        (r#"{\"x\":1}"#, r#"{"x":1}"#),
    ];
    for (typed, stored) in unchanged.map(|text| (text, text)).into_iter().chain(quoted) {
        server
            .run(&["-e", &format!("put k {typed}; get k --format raw")])
            .await
            .expect(0, stored);
    }
}

#[tokio::test]
async fn options_mean_the_same_inside_and_outside_the_shell() {
    let server = Server::start().await;
    server
        .run(&["-e", "put a 1; put b 2; put c 3; put --limit 4"])
        .await
        .expect(0, "");
    for (line, code) in [
        ("scan --limit 3", 0),
        ("scan --reverse a c --limit=1 --keys", 0),
        ("scan --format csv -- --limit", 0),
        ("get a b --format json", 0),
        ("scan --limit 0", 2),
        ("count --limit 3", 2),
        ("del a --dry-run", 2),
    ] {
        let outside = server.run(&line.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(outside.code, code, "{line}");
        server.run(&["-e", line]).await.expect(code, &outside.stdout);
    }
    let run = server.run(&["-e", "scan '--limit' --format raw; get a"]).await;
    run.expect(0, "4\nkey  value\na    1\n");
}

#[tokio::test]
async fn every_command_has_help() {
    let server = Server::start().await;
    for name in kv_cli::command::NAMES {
        let run = server.run(&["-e", &format!("help {name}")]).await;
        assert!(
            run.stdout.contains(name) && !run.stdout.contains("\nCluster"),
            "{name}: {run:?}"
        );
    }
    assert!(
        server
            .run(&["-e", "scan --help"])
            .await
            .stdout
            .contains("--limit")
    );
    server.run(&["-e", "help fly"]).await.expect(2, "");
}

#[tokio::test]
async fn impossible_endpoints_are_explained() {
    for (endpoint, why) in [
        ("localhost:74000", "65535"),
        ("localhost:0", "port 0"),
        ("https://localhost", "--ca FILE"),
    ] {
        let run = run_at(endpoint, &["count"], b"").await;
        assert!(run.expect(2, "").contains(why), "{run:?}");
    }
}

#[tokio::test]
async fn bench_leaves_the_keys_as_they_were() {
    let server = Server::start().await;
    server.client().put("bench/0", "mine").await.unwrap();
    let run = server.run(&["bench", "--time", "0.2", "--clients", "3"]).await;
    assert_eq!(
        (run.code, &*server.stored().await),
        (0, "bench/0=mine"),
        "{run:?}"
    );
}

#[tokio::test]
async fn completions_and_man_pages_need_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let script = r#""$KV" completions fish | grep -c skip-errors
        "$KV" man | grep -c '^.TH kv-cli'; "$KV" man --dir pages; test -s pages/kv-cli-import.1"#;
    sh(dir.path(), script).await.expect(0, "1\n1\n");
}

#[tokio::test]
#[ignore = "needs bash"]
async fn bash_completes_an_option() {
    let dir = tempfile::tempdir().unwrap();
    let script = r#""$KV" completions bash >script
        bash -c '. ./script; COMP_WORDS=(kv-cli import --enc); COMP_CWORD=2
            _kv__cli kv-cli --enc import; echo $COMPREPLY'"#;
    sh(dir.path(), script).await.expect(0, "--encoding\n");
}
