//! `dev`: a real cluster in the process of the command.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::{advice, run_at, sh};

const NOWHERE: &str = "127.0.0.1:1";

/// Starts `dev` for other clients, and waits until it prints its address.
async fn serve(data: &str, options: &[&str]) -> (Child, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_kv-cli"))
        .args(["dev", "--data", data, "--listen", "127.0.0.1:0", "--no-shell"])
        .args(options)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let address = loop {
        let line = lines.next_line().await.unwrap().expect("it prints its address");
        if let Some(address) = line.strip_prefix("serving other clients at ") {
            // With several regions the first region comes first, with its name after the address.
            break address.split(' ').next().unwrap_or_default().to_owned();
        }
    };
    // Keep reading, so that the process can print when it stops.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    (child, address)
}

#[tokio::test]
async fn the_console_takes_a_free_port_only_in_place_of_its_default() {
    // If this fails, another program has the port, which serves the test as well.
    let _default = std::net::TcpListener::bind("127.0.0.1:7480");
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = socket.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let dev = ["dev", "--data", dir.path().to_str().unwrap(), "-e", "count"];
    let run = run_at(NOWHERE, &dev, b"").await;
    assert!(
        run.expect(0, "0\n").contains("\nweb console: http://127.0.0.1:"),
        "{run:?}"
    );
    let run = run_at(NOWHERE, &[&dev[..], &["--no-console"]].concat(), b"").await;
    assert!(!run.expect(0, "0\n").contains("web console"), "{run:?}");
    let run = run_at(NOWHERE, &[&dev[..], &["--console", taken.as_str()]].concat(), b"").await;
    assert!(
        run.expect(1, "")
            .contains(&format!("could not listen on {taken}")),
        "{run:?}"
    );
}

#[tokio::test]
async fn a_script_runs_on_an_embedded_cluster_that_keeps_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let args = ["dev", "--data", data.to_str().unwrap(), "-e"];
    let script = "begin; put a 1; put b 'two words'; savepoint s; del a; rollback to s; commit; count";
    let run = run_at(NOWHERE, &[&args[..], &[script]].concat(), b"").await;
    let stderr = run.expect(0, "2\n");
    assert!(
        stderr.contains("data in ") && stderr.ends_with("stopped\n"),
        "{stderr}"
    );
    let run = run_at(
        NOWHERE,
        &args[..3],
        b"scan\nbegin serializable\nget a for update\ncommit\n",
    )
    .await;
    run.expect(0, "key  value\na    1\nb    two words\nkey  value\na    1\n");
    let run = run_at(NOWHERE, &[&args[..], &["fly"]].concat(), b"").await;
    assert!(
        run.expect(2, "")
            .contains("\nstopped\nerror: unknown command fly\n"),
        "{run:?}"
    );
}

#[tokio::test]
async fn doctor_ends_with_the_failures_that_the_cluster_survives() {
    let dir = tempfile::tempdir().unwrap();
    let (_dev, address) = serve(dir.path().join("data").to_str().unwrap(), &[]).await;
    let fatal =
        "the cluster does not survive the loss of node query-1, router-1 or storage-1, nor of region local";
    // A journal node does not count before it has the first entries of every stream.
    let settled = async |format: &str| loop {
        let run = run_at(&address, &["doctor", "--format", format], b"").await;
        if run.stdout.contains(fatal) {
            return run.stdout;
        }
    };
    let both = async { (settled("table").await, settled("json").await) };
    let (text, json) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    let why = "without node query-1, no query processor is ready";
    assert!(text.ends_with(&format!("\n{fatal}\n    {why}\n")), "{text}");
    let last: serde_json::Value = serde_json::from_str(json.lines().last().unwrap()).unwrap();
    assert_eq!(last["kind"], "survivability");
    assert_eq!(last["any_node"], false);
}

#[tokio::test]
async fn acknowledged_writes_of_other_clients_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").to_str().unwrap().to_owned();
    let (mut child, address) = serve(&data, &[]).await;
    let mut input = String::new();
    for n in 0..2_000 {
        input.push_str(&format!("{{\"key\":\"k{n:05}\",\"value\":\"{n}\"}}\n"));
    }
    let args = ["import", "-", "--batch", "100"];
    run_at(&address, &args, input.as_bytes()).await.expect(0, "");
    child.kill().await.unwrap();
    let gone = run_at(&address, &["count"], b"").await;
    assert_eq!(gone.code, 4, "{gone:?}");

    let (mut child, address) = serve(&data, &[]).await;
    let run = run_at(&address, &["export", "-"], b"").await;
    assert!(run.code == 0 && run.stdout == input, "{}", run.stderr);
    let pid = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    let stopped = tokio::time::timeout(Duration::from_secs(20), child.wait()).await;
    assert_eq!(stopped.unwrap().unwrap().code(), Some(0));
}

const REGIONS: [&str; 6] = [
    "--regions",
    "3",
    "--delay",
    "a-b=8ms,a-w=3ms,b-w=3ms",
    "--split",
    "n",
];

#[tokio::test]
async fn the_shell_changes_regions_and_injects_faults() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let dev = [&["dev", "--data", data.to_str().unwrap()], &REGIONS[..]].concat();
    let script = "put apple 1; put pear 2; region b; get apple; begin; put apple 3; commit; \
                  fault cut a-b; fault heal; fault kill b; put pear 4; fault restart b; region; region a; get pear";
    let run = run_at(
        NOWHERE,
        &[&dev[..], &["--format", "json", "-e", script]].concat(),
        b"",
    )
    .await;
    assert_eq!(run.code, 0, "{run:?}");
    for expected in [
        r#"{"key":"apple","value":"1"}"#,
        r#"{"cut":true,"delay_ns":8000000,"from":"a","to":"b"}"#,
        r#"{"cut":false,"delay_ns":8000000,"from":"a","to":"b"}"#,
        r#"{"node":"router-b1","region":"b","running":false}"#,
        r#"{"node":"router-b1","region":"b","running":true}"#,
        r#"{"key":"pear","value":"4"}"#,
    ] {
        assert!(
            run.stdout.lines().any(|line| line == expected),
            "{expected}: {run:?}"
        );
    }
    // A restart keeps the regions and ranges.
    let run = run_at(
        NOWHERE,
        &[
            &dev[..3],
            &["--format", "json", "-e", "get apple; ranges; region c"],
        ]
        .concat(),
        b"",
    )
    .await;
    assert_eq!(run.code, 1, "{run:?}");
    assert!(
        run.stderr
            .contains("no router in region \"c\"; regions with routers: a, b"),
        "{run:?}"
    );
    let ranges: Vec<serde_json::Value> = run
        .stdout
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(
        (&ranges[0]["value"], &ranges[2]["start"]),
        (&"3".into(), &"n".into()),
        "{run:?}"
    );
}

/// The first hop of this name.
fn find_hop<'a>(trace: &'a serde_json::Value, name: &str) -> Option<&'a serde_json::Value> {
    let hops = trace["trace"]["hops"].as_array().unwrap();
    hops.iter().find(|hop| hop["hop"] == name)
}

fn hop<'a>(trace: &'a serde_json::Value, name: &str) -> &'a serde_json::Value {
    find_hop(trace, name).unwrap_or_else(|| panic!("no {name}: {trace}"))
}

/// The trace of a transaction that writes to ranges of both regions.
async fn traced_across_ranges(address: &str) -> serde_json::Value {
    let script =
        "put apple 0; put pear 0; trace begin; get apple; put apple 1; put pear 2; commit; get apple";
    let run = run_at(address, &["--format", "json", "-e", script], b"").await;
    assert_eq!(run.code, 0, "{run:?}");
    let lines = run.stdout.lines().map(|line| serde_json::from_str(line).unwrap());
    let mut traces: Vec<serde_json::Value> = lines
        .filter(|line: &serde_json::Value| line["trace"].is_object())
        .collect();
    assert_eq!(traces.len(), 1, "{run:?}");
    traces.remove(0)
}

/// Sequential parts of a step take no longer than the step.
fn check_sums(trace: &serde_json::Value) {
    let hops = trace["trace"]["hops"].as_array().unwrap();
    let number = |hop: &serde_json::Value, name: &str| hop[name].as_u64().unwrap();
    for (at, whole) in hops.iter().enumerate() {
        let depth = number(whole, "depth");
        let parts = hops[at + 1..]
            .iter()
            .take_while(|hop| number(hop, "depth") > depth);
        let parts = parts.filter(|hop| number(hop, "depth") == depth + 1 && hop["beside"] == false);
        let sum: u64 = parts.clone().map(|hop| number(hop, "duration_us")).sum();
        // Each duration is rounded down to whole microseconds.
        let most = number(whole, "duration_us") + 1;
        assert!(sum <= most, "{sum} of {whole}: {trace}");
    }
}

#[tokio::test]
async fn a_trace_shows_each_step_across_regions() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").to_str().unwrap().to_owned();
    let (_child, address) = serve(&data, &REGIONS).await;
    // The vote needs a round trip between the regions. If the owner of the home range was so busy
    // that it looked at the transaction after the vote had arrived, try again.
    let mut tries = 0;
    let trace = loop {
        let trace = traced_across_ranges(&address).await;
        let votes = find_hop(&trace, "votes").and_then(|hop| hop["duration_us"].as_u64());
        if votes >= Some(16_000) {
            break trace;
        }
        tries += 1;
        assert!(tries < 20, "no wait for votes: {trace}");
    };
    let trace = &trace;
    for name in [
        "call",
        "network",
        "get",
        "storage",
        "commit",
        "home",
        "votes",
        "vote",
        "journal",
        "learn",
        "commit_wait",
    ] {
        hop(trace, name);
    }
    check_sums(trace);
    let took = |name: &str| hop(trace, name)["duration_us"].as_u64().unwrap();
    // The quorum needs a round trip between a and w.
    assert!(took("journal") >= 6_000, "{trace}");
    assert!(
        hop(trace, "journal")["by"].as_array().unwrap().len() >= 2,
        "{trace}"
    );

    let run = run_at(&address, &["trace", "--json", "put", "apple", "3"], b"").await;
    let trace = run.stdout.lines().last().unwrap_or_default();
    let trace: serde_json::Value = serde_json::from_str(trace).unwrap();
    check_sums(&trace);
    assert_eq!(hop(&trace, "home")["region"], "a", "{trace}");
    assert!(
        !trace.to_string().contains("\"votes\""),
        "one range only: {trace}"
    );
    let run = run_at(&address, &["trace", "get", "apple"], b"").await;
    assert!(run.stdout.contains("a read at storage-a1"), "{run:?}");
    let run = run_at(&address, &["-e", "begin; trace get apple"], b"").await;
    assert!(run.stderr.contains("not begun with trace"), "{run:?}");
}

#[tokio::test]
async fn other_processes_can_inject_faults_and_choose_regions() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").to_str().unwrap().to_owned();
    let (_child, address) = serve(&data, &REGIONS).await;
    run_at(&address, &["put", "pear", "1"], b"").await.expect(0, "");
    let run = run_at(&address, &["--format", "csv", "fault", "cut", "a>w"], b"").await;
    assert!(
        run.stdout.contains("a>w,3.0 ms,CUT\n") && run.stdout.contains("w>a,3.0 ms,whole\n"),
        "{run:?}"
    );
    let run = run_at(&address, &["-e", "region b; get pear", "--format", "csv"], b"").await;
    run.expect(0, "key,value,base64\npear,1,\n");
    for wrong in [
        &["fault", "kill"][..],
        &["fault", "cut", "a-c"],
        &["fault", "cut", "journal-w1"],
    ] {
        let run = run_at(&address, wrong, b"").await;
        assert_eq!((run.code, run.stdout.as_str()), (1, ""), "{run:?}");
    }
}

#[tokio::test]
async fn changes_of_ranges_are_complete_when_their_commands_return() {
    let dir = tempfile::tempdir().unwrap();
    let (_child, address) = serve(dir.path().to_str().unwrap(), &[]).await;
    for (script, expected) in [
        ("help", "\n1,,,1,adjudicator-1"),
        ("split m", "\n3,m,,3,adjudicator-"),
        ("move 3 adjudicator-2", "\n3,m,,3,adjudicator-2,"),
        ("move 3 adjudicator-1", "\n3,m,,3,adjudicator-1,"),
        ("merge m", "\n4,,,4,adjudicator-"),
        ("split f --no-wait; merge f", "\n7,,,7,adjudicator-"),
    ] {
        let script = format!("{script}; ranges --format csv");
        let run = run_at(&address, &["--timeout", "60", "-e", &script], b"").await;
        assert!(run.stdout.contains(expected), "{script}: {run:?}");
    }
    for (command, is_pinned) in [("unpin", false), ("pin", true)] {
        assert_eq!(run_at(&address, &[command, "r7"], b"").await.code, 0);
        let shown = async {
            while run_at(&address, &["ranges", "--format", "csv"], b"")
                .await
                .stdout
                .contains(",yes")
                != is_pinned
            {}
        };
        tokio::time::timeout(Duration::from_secs(60), shown)
            .await
            .unwrap();
    }
    let run = run_at(&address, &["-e", "pin 1"], b"").await;
    assert!(run.stderr.contains("there is no range r1"), "{run:?}");
    let run = run_at(&address, &["-e", "pin 0"], b"").await;
    assert!(run.stderr.contains("r0 holds the range map"), "{run:?}");
}

#[tokio::test]
async fn a_directory_with_other_files_is_refused_and_logs_have_no_colours() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("thesis.tex"), "mine").unwrap();
    let dev = "MERIDIAN_LOG=info \"$KV\" dev --listen localhost:0 --postgres localhost:0 -e count";
    let run = sh(dir.path(), &format!("{dev} --data .")).await;
    assert!(run.expect(1, "").contains("thesis.tex"), "{run:?}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    let run = sh(
        dir.path(),
        &format!("{dev} {}", advice(&run.stderr, "empty directory")),
    )
    .await;
    assert!(
        run.expect(0, "0\n").contains(" INFO ") && !run.stderr.contains('\x1b'),
        "{run:?}"
    );
}

#[tokio::test]
async fn the_command_that_is_suggested_without_a_cluster_starts_one() {
    // Bound without listening: it refuses connections, and no other test gets the port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let run = run_at(&address, &["count"], b"").await;
    let start = advice(run.expect(4, ""), "on this machine")
        .strip_suffix(&address)
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    sh(dir.path(), &format!("{start} :0 --postgres :0 -e count"))
        .await
        .expect(0, "0\n");
}

#[tokio::test]
async fn keys_expire_and_locks_guard_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let (_child, address) = serve(dir.path().join("data").to_str().unwrap(), &[]).await;
    let script = r#"export MERIDIAN_ENDPOINT=ADDRESS
        lease=$("$KV" lease grant 1h)
        "$KV" put leased 1 --lease "$lease"
        "$KV" -e "put timed '@text' --ttl 1h"
        "$KV" ttl timed | grep -c timed
        "$KV" lease keys "$lease"
        "$KV" export all.jsonl; grep -c key all.jsonl
        "$KV" lease revoke "$lease"
        "$KV" lock job -- sh -ec '
            "$KV" -e "begin; guard job $MERIDIAN_FENCING_TOKEN; put first 1; commit"
            "$KV" lock job --no-wait true || echo "$?"
            echo "$MERIDIAN_FENCING_TOKEN" >token'
        "$KV" -e "begin; guard job $(cat token); put late 1; commit" || echo "$?"
        "$KV" -e 'elect job me; begin; guard job; put second 1; commit' >/dev/null
        "$KV" scan --keys --format csv | cut -d, -f1"#;
    let run = sh(dir.path(), &script.replace("ADDRESS", &address)).await;
    let stderr = run.expect(0, "1\nkey\nleased\n2\n3\n1\nkey\nfirst\nsecond\ntimed\n");
    assert!(
        stderr.contains("some keys expire, such as leased") && stderr.contains("the lock job is lost"),
        "{stderr}"
    );
}
