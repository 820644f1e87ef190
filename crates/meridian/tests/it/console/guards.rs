//! What the console refuses also in a cluster without users.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_and_malformed_requests_run_nothing() {
    let (_dir, cluster, browser) = start(|options| options).await;
    let browser = browser.log_in(json!({})).await;
    let (head, address) = (browser.head("query"), browser.address.to_string());
    let (origin, token) = (format!("http://{address}"), browser.token.as_str());
    let create = json!({ "sql": "CREATE TABLE public.t (n int)" }).to_string();
    for (own, other, status, words) in [
        (
            address.as_str(),
            "other.example",
            403,
            "does not know the host name",
        ),
        ("Host:", "From:", 400, "needs one header Host"),
        (origin.as_str(), "http://other.example", 403, "other web sites"),
        (origin.as_str(), "http://127.0.0.1:1", 403, "other web sites"),
        (origin.as_str(), "null", 403, "other web sites"),
        ("same-origin", "cross-site", 403, "other web sites"),
        ("same-origin", "same-site", 403, "other web sites"),
        ("application/json", "text/plain", 415, "application/json"),
        ("POST /", "GET /", 405, "POST"),
        ("POST /", "OPTIONS /", 405, "POST"),
        ("/api/query", "/api/other", 404, "no such call"),
        (token, "wrong", 401, "log in"),
        ("Authorization:", "Cookie:", 401, "log in"),
    ] {
        let reply = browser.send(&head.replace(own, other), &create).await;
        reply.expect(status, words);
        assert!(!reply.head.contains("access-control-"), "{reply:?}");
    }
    browser.send(&head, "{").await.expect(400, "malformed");
    browser.send(&head, "{}").await.expect(400, "missing field");
    let long = create.clone() + &" ".repeat(1 << 20);
    browser.send(&head, &long).await.expect(413, "1024 KiB");
    let long = json!({ "user": "x".repeat(10_000) });
    browser.call("login", long).await.expect(413, "8 KiB");
    let zero = json!({ "sql": "SELECT \0" });
    browser.call("query", zero).await.expect(400, "cannot be sent");
    let long = format!("{head}Cookie: {}\r\n", "x".repeat(200_000));
    let reply = browser.send(&long, &create).await;
    assert!(matches!(reply.status, 0 | 431), "{reply:?}");

    // It would fail if one of the others had created the table.
    browser.send(&head, &create).await.expect(200, "rows");
    browser.ok("logout", json!({})).await;
    browser.call("me", json!({})).await.expect(401, "log in again");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_answer_forbids_inline_code_frames_and_caches() {
    let (_dir, cluster, browser) = start(|options| options).await;
    for (line, status, media_type) in [
        ("GET /", 200, "text/html"),
        ("GET /main.js", 200, "text/javascript"),
        ("GET /console.css", 200, "text/css"),
        ("GET /../Cargo.toml", 404, "text/plain"),
        ("POST /", 405, "text/plain"),
        ("GET /api/hello", 405, "application/json"),
    ] {
        let reply = browser
            .send(&format!("{line} HTTP/1.1\r\nHost: localhost\r\n"), "")
            .await;
        assert_eq!(reply.status, status, "{line}");
        for header in [
            media_type,
            "default-src 'none'; script-src 'self';",
            "frame-ancestors 'none'",
            "x-content-type-options: nosniff",
            "cache-control: no-store",
        ] {
            assert!(reply.head.contains(header), "{line}: {}", reply.head);
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_greedy_user_and_a_slow_client_keep_nobody_else_out() {
    let (_dir, cluster, browser) = start(|options| options).await;
    let mut slow = TcpStream::connect(browser.address).await.unwrap();
    slow.write_all(b"GET / HT").await.unwrap();
    let greedy = browser.log_in(json!({ "user": "greedy" })).await;
    let query = || greedy.call("query", json!({ "sql": "SELECT pg_sleep(600)" }));
    let mut queries: FuturesUnordered<_> = (0..25).map(|_| query()).collect();
    queries
        .next()
        .await
        .unwrap()
        .expect(429, "greedy has 24 requests");
    greedy.ok("sql/cancel", json!({ "session": "any" })).await;

    let other = browser.log_in(json!({ "user": "other" })).await;
    other.until_rows("SELECT 1", 1).await;
    drop(queries);
    greedy.until_rows("SELECT 1", 1).await;
    drop(slow);
    cluster.shutdown().await;
}
