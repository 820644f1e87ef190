//! The SQL box, and the queries of the panels.

use serde_json::{Value, json};

use super::browser::Browser;
use super::start;

const SLEEP: &str = "SELECT pg_sleep(600)";

/// Waits until so many sessions run [`SLEEP`].
async fn until_sleeping(browser: &Browser, count: usize) {
    let find = format!("SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query = '{SLEEP}'");
    browser.until_rows(&find, count).await;
}

fn tags(outcome: &Value) -> Value {
    let results = outcome["results"].as_array().unwrap().iter();
    results.map(|result| result["tag"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_gives_results_notices_errors_and_hops() {
    let (_dir, cluster, browser) = start(|options| options).await;
    let browser = browser.log_in(json!({})).await;
    let session = browser.open().await;
    let script = r#"DROP TABLE IF EXISTS t; CREATE TABLE "<script>" (id int PRIMARY KEY, "<b>" text);
        INSERT INTO "<script>" VALUES (1, '</script>é'), (2, NULL); SELECT * FROM "<script>" ORDER BY id"#;
    let outcome = browser.succeed(&session, script).await;
    assert_eq!(
        tags(&outcome),
        json!(["DROP TABLE", "CREATE TABLE", "INSERT 0 2", "SELECT 2"])
    );
    let (created, selected) = (&outcome["results"][1], &outcome["results"][3]);
    assert!(created["columns"].is_null());
    assert_eq!(
        selected["columns"],
        json!([{ "name": "id", "type": 23 }, { "name": "<b>", "type": 25 }])
    );
    assert_eq!(selected["rows"], json!([["1", "</script>é"], ["2", null]]));
    assert_eq!(outcome["notices"][0]["severity"], "NOTICE");

    let tables = json!({ "sql": "SELECT relname FROM pg_class WHERE relname = $1", "params": ["<script>"] });
    let reply = browser.call("query", tables).await;
    assert_eq!(reply.json()["rows"], json!([["<script>"]]));
    assert!(reply.head.contains("content-type: application/json"));

    let outcome = browser
        .succeed(&session, r#"DELETE FROM "<script>" WHERE id = 2"#)
        .await;
    assert_eq!(outcome["hops"][0]["depth"], 0, "{outcome}");
    assert!(outcome["elapsed_ms"].is_number());
    let outcome = browser.run(&session, "SELECT 'é'; SELECT missing(1)").await;
    assert_eq!(
        (tags(&outcome), &outcome["hops"]),
        (json!(["SELECT 1"]), &json!([]))
    );
    let error = &outcome["error"];
    assert!(
        error["code"] == "42883" && error["position"] == 20 && error["hint"].is_string(),
        "{error}"
    );

    let outcome = browser.run(&session, r#"COPY "<script>" FROM STDIN"#).await;
    assert!(outcome["error"].to_string().contains("copy in psql"), "{outcome}");
    let copy = json!({ "sql": r#"COPY public."<script>" FROM STDIN"# });
    assert!(browser.call("query", copy).await.body.contains("copy in psql"));
    let outcome = browser.succeed(&session, r#"COPY "<script>" TO STDOUT"#).await;
    assert_eq!(outcome["results"][0]["rows"], json!([["1\t</script>é"]]));

    browser.succeed(&session, "SET client_encoding = 'LATIN1'").await;
    let outcome = browser.succeed(&session, "SELECT length('é'), chr(233)").await;
    assert_eq!(outcome["results"][0]["rows"], json!([["1", "é"]]));
    let two = json!({ "sql": "SELECT 1; SELECT 2" });
    browser.call("query", two).await.expect(400, "42601");
    let unknown = json!({ "database": "unknown" });
    browser.call("sql/open", unknown).await.expect(400, "3D000");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_results_say_that_they_are_cut() {
    let (_dir, cluster, browser) = start(|options| options).await;
    let browser = browser.log_in(json!({})).await;
    let session = browser.open().await;
    let script = "SELECT generate_series(1, 1000); SELECT generate_series(1, 1001); \
                  SELECT repeat('é', 40000), 'next'; SELECT repeat('x', 60000) FROM generate_series(1, 80)";
    let outcome = browser.succeed(&session, script).await;
    let sizes = outcome["results"].as_array().unwrap().iter().map(|result| {
        let kept = result["rows"].as_array().unwrap().len();
        json!([kept, result["row_count"], result["is_cut"]])
    });
    let expected = json!([
        [1000, 1000, false],
        [1000, 1001, true],
        [1, 1, true],
        [67, 80, true]
    ]);
    assert_eq!(sizes.collect::<Value>(), expected);
    let shortened = "é".repeat(32 << 10) + "…";
    assert_eq!(outcome["results"][2]["rows"], json!([[shortened, "next"]]));
    let rows = browser
        .ok("query", json!({ "sql": "SELECT generate_series(1, 5001)" }))
        .await;
    assert!(rows["is_cut"] == true && rows["rows"].as_array().unwrap().len() == 5_000);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_lasts_from_run_to_run_but_not_beyond_its_session() {
    let (_dir, cluster, browser) = start(|options| options).await;
    let browser = browser.log_in(json!({})).await;
    let session = browser.open().await;
    browser.succeed(&session, "CREATE TABLE t (n int)").await;
    let rows = json!({ "sql": "SELECT n FROM public.t" });
    for (sql, transaction, visible) in [
        ("BEGIN", "open", json!([])),
        ("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "open", json!([])),
        ("INSERT INTO t VALUES (1)", "open", json!([])),
        ("COMMIT", "idle", json!([["1"]])),
        ("BEGIN; DELETE FROM t; SELECT 1 / 0", "failed", json!([["1"]])),
        ("ROLLBACK; BEGIN; DELETE FROM t", "open", json!([["1"]])),
    ] {
        let outcome = browser.run(&session, sql).await;
        assert_eq!(outcome["transaction"], transaction, "{sql}: {outcome}");
        assert_eq!(outcome["hops"] != json!([]), sql == "COMMIT", "{sql}: {outcome}");
        assert_eq!(browser.ok("query", rows.clone()).await["rows"], visible, "{sql}");
    }
    let other = browser.log_in(json!({})).await;
    other.try_run(&session, "COMMIT").await.expect(410, "ended");

    // The panels replace their sessions silently, and the box does not.
    let all = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
               WHERE pid <> pg_backend_pid() AND application_name LIKE 'meridian console%'";
    other.until_rows(all, 0).await;
    let reply = browser.try_run(&session, "INSERT INTO t VALUES (2)").await;
    assert!(
        reply.status == 410 || reply.json()["is_ended"] == true,
        "{reply:?}"
    );
    assert!(reply.body.contains("administrator command"), "{reply:?}");
    browser.try_run(&session, "COMMIT").await.expect(410, "ended");
    assert_eq!(browser.ok("query", rows).await["rows"], json!([["1"]]));

    let oldest = browser.open().await;
    for _ in 0..4 {
        browser.open().await;
    }
    browser.try_run(&oldest, "SELECT 1").await.expect(410, "ended");
    browser.ok("logout", json!({})).await;
    let boxes = "SELECT pid FROM pg_stat_activity WHERE application_name = 'meridian console sql'";
    other.until_rows(boxes, 0).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_ends_when_it_is_cancelled_or_late_or_its_browser_leaves() {
    let (_dir, cluster, browser) = start(|options| options).await;
    let browser = browser.log_in(json!({})).await;
    let session = browser.open().await;
    let cancel = async {
        until_sleeping(&browser, 1).await;
        browser
            .try_run(&session, "SELECT 1")
            .await
            .expect(429, "still running");
        browser
            .ok("sql/cancel", json!({ "session": session["session"] }))
            .await;
    };
    let (outcome, ()) = tokio::join!(browser.run(&session, SLEEP), cancel);
    assert_eq!(outcome["error"]["code"], "57014", "{outcome}");
    browser.succeed(&session, "SELECT pg_sleep(0.2)").await;

    let late = format!("SET LOCAL statement_timeout = 50; {SLEEP}");
    let outcome = browser.run(&session, &late).await;
    assert!(
        outcome["error"].to_string().contains("statement timeout"),
        "{outcome}"
    );

    let closed = json!({ "session": browser.open().await["session"] });
    browser.ok("sql/close", closed).await;
    tokio::select! {
        outcome = browser.run(&session, SLEEP) => panic!("{outcome}"),
        () = until_sleeping(&browser, 1) => {}
    }
    until_sleeping(&browser, 0).await;
    let only_that = "SELECT 1 FROM pg_stat_database WHERE datname = 'meridian' AND sessions_abandoned = 1";
    browser.until_rows(only_that, 1).await;
    browser.try_run(&session, "SELECT 1").await.expect(410, "ended");

    let session = browser.open().await;
    let stop = async {
        until_sleeping(&browser, 1).await;
        cluster.shutdown().await;
    };
    let (outcome, ()) = tokio::join!(browser.run(&session, SLEEP), stop);
    assert!(
        outcome["error"]["code"].as_str().unwrap().starts_with("57"),
        "{outcome}"
    );
}
