//! The HTTP API of the web console, as a browser uses it.

mod browser;
mod guards;
mod sql;
mod users;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use meridian::embedded::{Cluster, Options};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::browser::Browser;
use crate::sql_node::sql_node;

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A cluster with a console, and a browser that has not logged in.
async fn start(adjust: fn(Options) -> Options) -> (TempDir, Cluster, Browser) {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).postgres(ANY_PORT);
    let cluster = Cluster::start_with_console(adjust(options), ANY_PORT)
        .await
        .unwrap();
    let browser = Browser::new(cluster.console_address().unwrap());
    (dir, cluster, browser)
}

fn health<'a>(overview: &'a Value, region: &str) -> &'a str {
    let mut regions = overview["regions"].as_array().into_iter().flatten();
    let found = regions.find(|found| found["name"] == region);
    found
        .and_then(|found| found["health"].as_str())
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_embedded_cluster_has_a_console_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let refused = Cluster::start_with_console(Options::new(dir.path()), ANY_PORT).await;
    assert!(refused.err().unwrap().to_string().contains("Options::postgres"));
    // Programs may name every field, so another one would keep them from compiling.
    let defaults = Options::new(dir.path());
    let options = Options {
        data_dir: defaults.data_dir,
        listen: None,
        postgres: Some(ANY_PORT),
        sql_settings: Vec::new(),
        secure: false,
        seed: None,
        settings: defaults.settings,
        lead: None,
        start_timeout: defaults.start_timeout,
        regions: Vec::new(),
        ranges: Vec::new(),
        delays: Vec::new(),
    };
    let cluster = Cluster::start(options).await.unwrap();
    assert_eq!(cluster.console_address(), None);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_of_the_other_region_is_found_and_cancelled() {
    let (_dir, cluster, browser) = start(|options| options.regions(3)).await;
    let browser = browser.log_in(json!({})).await;
    let opened = browser.ok("sql/open", json!({ "region": "b" })).await;
    let cancel = async {
        let find = "SELECT region, pid FROM meridian.sessions WHERE query = 'SELECT pg_sleep(600)'";
        let found = browser.until_rows(find, 1).await;
        assert_eq!(found, json!([["b", opened["pid"].to_string()]]));
        let cancel = json!({ "sql": "SELECT pg_cancel_backend($1)", "params": [found[0][1]] });
        assert_eq!(browser.ok("query", cancel).await["rows"], json!([["t"]]));
    };
    let (outcome, ()) = tokio::join!(browser.run(&opened, "SELECT pg_sleep(600)"), cancel);
    assert_eq!(outcome["error"]["code"], "57014", "{outcome}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_outlives_the_first_region() {
    let (_dir, cluster, browser) = start(|options| options.regions(3)).await;
    let browser = browser.log_in(json!({})).await;
    let session = browser.open().await;
    browser
        .succeed(&session, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
        .await;
    assert_eq!(session["region"], "a");
    browser.until_rows("SELECT n FROM public.t", 1).await;

    let report = browser
        .ok("faults", json!({ "action": "kill", "target": "a" }))
        .await;
    for node in report["nodes"].as_array().unwrap() {
        assert_eq!(node["is_running"], node["region"] != "a", "{node}");
    }
    let overview = browser
        .until("overview", json!({}), |reply| reply.status == 200)
        .await
        .json();
    assert_eq!(health(&overview, "a"), "down", "{overview}");
    assert_eq!(overview["survivability"]["any_region"], false);
    assert_eq!(browser.ok("hello", json!({})).await["regions"], json!(["b"]));
    browser.until_rows("SELECT n FROM public.t", 1).await;
    let partial = browser
        .ok("query", json!({ "sql": "SELECT pid FROM pg_stat_activity" }))
        .await;
    assert!(
        partial["warnings"].to_string().contains("did not answer"),
        "{partial}"
    );
    let refused = browser.call("sql/open", json!({ "region": "a" })).await;
    refused.expect(503, "no SQL server is running in region a");
    let session = browser.open().await;
    browser.succeed(&session, "INSERT INTO t VALUES (2)").await;

    browser
        .ok("faults", json!({ "action": "restart", "target": "a" }))
        .await;
    browser
        .until("overview", json!({}), |reply| {
            health(&reply.json(), "a") == "healthy"
        })
        .await;
    browser.until_rows("SELECT n FROM public.t", 2).await;

    // Seen from the region that is cut off, the others would be down.
    browser
        .ok("faults", json!({ "action": "cut", "target": "a" }))
        .await;
    assert_eq!(browser.ok("hello", json!({})).await["regions"], json!(["b", "a"]));
    let refused = browser
        .call("faults", json!({ "action": "kill", "target": "x" }))
        .await;
    refused.expect(400, "is not a region");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_the_console_that_its_configuration_names() {
    let (mut process, _) = sql_node();
    let address = TcpListener::bind(ANY_PORT).unwrap().local_addr().unwrap();
    let path = process.dir.path().join("cluster.toml");
    let lines = format!("console = \"{address}\"\nconsole_hosts = [\"db.example\"]\npostgres =");
    let config = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, config.replace("postgres =", &lines)).unwrap();
    process.start().await;

    let browser = Browser::new(address).log_in(json!({})).await;
    assert_eq!(browser.ok("hello", json!({})).await["is_dev"], false);
    assert_eq!(browser.ok("overview", json!({})).await["nodes"][0]["name"], "all");
    browser
        .succeed(&browser.open().await, "BEGIN; CREATE TABLE t (n int)")
        .await;
    let refused = browser
        .call("faults", json!({ "action": "kill", "target": "all" }))
        .await;
    refused.expect(404, "kv-cli dev");
    let page = browser.send("GET / HTTP/1.1\r\nHost: db.example\r\n", "").await;
    page.expect(200, "<html");
    let page = browser
        .send("GET / HTTP/1.1\r\nHost: other.example\r\n", "")
        .await;
    page.expect(403, "console_hosts = [\"other.example\"]");
    assert_eq!(process.stop().await, Some(0));
}
