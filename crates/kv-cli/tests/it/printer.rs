//! The output of status, ranges and doctor. JSON and CSV are stable, because scripts read them.

use std::time::Duration;

use meridian_client::fake::Fault;
use meridian_client::{KeyRange, KvError};

use crate::Server;

#[tokio::test]
async fn status_as_tables() {
    let server = Server::start().await;
    let run = server.run(&["status"]).await;
    run.expect(
        0,
        "\
node  region  address         role         state                            clock    version
n1    a       127.0.0.1:7401  journal      ready                            ±1.0 ms  0.1.0
n1    a       127.0.0.1:7401  adjudicator  ready                            ±1.0 ms  0.1.0
n1    a       127.0.0.1:7401  storage      ready                            ±1.0 ms  0.1.0
n2    a       127.0.0.1:7402  -            unreachable: connection refused  -

ranges
range  stream  node  role   epoch  lsn  committed  lead    lease until              closed to                replicas       from
1      1       n1    owner  3      120  118        2.0 ms  2023-11-14 22:13:20.500  2023-11-14 22:13:20.499  n1:120 n2:115

journal
stream  node  owner  epoch  lsn  committed  behind  bytes
1       n1    n1     3      120  118        0       65,536

storage
stream  node  applied  behind  closed to
1       n1    117      1       2023-11-14 22:13:20.499

archive lag (RPO): unknown (no node that answers writes an archive)

alarms (run doctor for advice)
severity  what
problem   n2 (127.0.0.1:7402) does not answer: connection refused
problem   1 of 2 journal nodes answer: nothing can be committed
warning   only one adjudicator is ready
",
    );
}

#[tokio::test]
async fn status_as_json_and_csv() {
    let server = Server::start().await;
    let run = server.run(&["status", "--format", "json"]).await;
    let lines: Vec<&str> = run.stdout.lines().collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(
        lines[0],
        "{\"address\":\"127.0.0.1:7401\",\"clock_bound_ns\":1000000,\"clock_healthy\":true,\"clock_source\":null,\
         \"cluster_id\":\"00000000-0000-0000-0000-000000000001\",\"disk_bytes\":0,\"disk_free_bytes\":0,\"node\":\"n1\",\"region\":\"a\",\"services\":[\
         {\"applied\":[],\"figures\":{},\"ranges\":[],\"role\":\"journal\",\"state\":\"ready\",\"streams\":[\
         {\"bytes\":65536,\"committed_lsn\":118,\"last_epoch\":3,\"last_lsn\":120,\
         \"lease_end\":\"1700000000500000000\",\"owner\":\"n1\",\"promised_epoch\":3,\"stream\":1}]},\
         {\"applied\":[],\"figures\":{},\"ranges\":[{\"candidates\":[\"n1\",\"n2\"],\"closed\":\"1700000000499999998\",\"committed_lsn\":118,\
         \"end\":\"\",\"epoch\":3,\"floor\":\"1700000000499999999\",\"last_lsn\":120,\"lead_ns\":2000000,\
         \"lease_end\":\"1700000000500000000\",\"load\":{\"a\":90,\"b\":7},\"pinned\":true,\"range\":1,\"replicas\":{\"n1\":120,\"n2\":115},\
         \"retired\":false,\"role\":\"owner\",\"start\":\"\",\"stream\":1,\"window_low\":\"1\"}],\"role\":\"adjudicator\",\"state\":\"ready\",\
         \"streams\":[]},{\"applied\":[{\"applied_lsn\":117,\"closed\":\"1700000000499999997\",\"stream\":1}],\
         \"figures\":{\"keys\":42},\"ranges\":[],\"role\":\"storage\",\"state\":\"ready\",\"streams\":[]}],\
         \"unreachable\":null,\"uptime_s\":0,\"version\":\"0.1.0\"}"
    );
    let run = server.run(&["status", "--format", "csv"]).await;
    assert!(
        run.stdout
            .starts_with("node,region,address,role,state,clock,version\nn1,a,"),
        "{run:?}"
    );
    let run = server.run(&["ranges", "--format", "json"]).await;
    let range: serde_json::Value = serde_json::from_str(&run.stdout).unwrap();
    assert_eq!((&range["node"], &range["epoch"]), (&"n1".into(), &3.into()));
    let run = server.run(&["ranges"]).await;
    run.expect(
        0,
        "\
range  from  to  stream  owner  region  epoch  lsn  lead    journals behind  storage behind  commits/s  pinned
1                1       n1     a       3      120  2.0 ms  a:5              a:1             a:90 b:7   yes
",
    );
}

#[tokio::test]
async fn doctor_prints_findings_with_advice() {
    let server = Server::start().await;
    let run = server.run(&["doctor"]).await;
    assert_eq!(run.code, 1, "{run:?}");
    let first = "problem: n2 (127.0.0.1:7402) does not answer: connection refused\n    start it, or";
    assert!(run.stdout.starts_with(first), "{run:?}");
    assert!(run.stderr.contains("3 findings need attention"), "{run:?}");
    let run = server.run(&["doctor", "--format", "json"]).await;
    let kinds: Vec<_> = run
        .stdout
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["kind"].clone())
        .collect();
    assert_eq!(
        kinds,
        ["unreachable", "no-quorum", "one-adjudicator", "no-archive"]
    );
}

/// After a clock was an hour ahead and was corrected, writes fail for up to an hour.
#[tokio::test]
async fn doctor_says_how_long_a_range_stays_unavailable() {
    let server = Server::start().await;
    let why = "the log of stream 1 is 59 min 58 s ahead of the clock of n1";
    server.cluster.inject([Fault::Refuse(KvError::Unavailable {
        what: why.to_owned(),
        retry_after: Duration::from_secs(3_598),
    })]);
    let run = server.run(&["doctor"]).await;
    let mut lines = run.stdout.lines().skip_while(|line| !line.contains(why));
    let what = lines.next().unwrap();
    assert!(
        what.starts_with("problem: range 1 (the first key to the end) cannot be written: "),
        "{what}"
    );
    assert!(
        lines.next().unwrap().contains("unavailable for 60 more minutes"),
        "{run:?}"
    );
    // The probe leaves nothing behind, and the range is available again.
    assert_eq!(server.client().count(KeyRange::all()).await.unwrap(), 0);
    assert!(!server.run(&["doctor"]).await.stdout.contains("range 1"));
}

#[tokio::test]
async fn doctor_does_not_change_stored_values() {
    let server = Server::start().await;
    let client = server.client();
    for key in ["a", "\0meridian-doctor"] {
        client.put(key, "mine").await.unwrap();
    }
    server.run(&["doctor"]).await;
    for key in ["a", "\0meridian-doctor"] {
        assert_eq!(
            client.get(key).await.unwrap().as_deref(),
            Some(&b"mine"[..]),
            "{key}"
        );
    }
}
