//! The settings with which sessions begin, in a cluster without users.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::nodes::answer;
use crate::server::Server;

const LEVEL: &str = "SHOW default_transaction_isolation";
const LISTED: &str =
    "SELECT setting, reset_val, source FROM pg_settings WHERE name = 'default_transaction_isolation'";

#[tokio::test]
async fn read_committed_changes_the_default_level_unless_that_is_set() {
    let server = Server::open().await;
    let client = server.connect().await;
    for (text, level) in [
        ("", "repeatable read"),
        ("SET meridian.read_committed = on", "read committed"),
        (
            "SET default_transaction_isolation = 'repeatable read'",
            "repeatable read",
        ),
        ("RESET default_transaction_isolation", "read committed"),
        (
            "BEGIN; SET meridian.read_committed = off; ROLLBACK",
            "read committed",
        ),
        (
            "BEGIN; SET LOCAL default_transaction_isolation = serializable; COMMIT",
            "read committed",
        ),
        ("RESET meridian.read_committed", "repeatable read"),
        (
            "SELECT set_config('meridian.read_committed', 'on', false)",
            "read committed",
        ),
        ("RESET ALL", "repeatable read"),
        ("SET meridian.read_committed = on", "read committed"),
        ("DISCARD ALL", "repeatable read"),
    ] {
        client.batch_execute(text).await.unwrap();
        assert_eq!(answer(&client, LEVEL).await, level, "{text}");
        assert_eq!(
            answer(&client, "SHOW transaction_isolation").await,
            level,
            "{text}"
        );
    }
    let client = server
        .connect_with("options='-c meridian.read_committed=on'")
        .await;
    assert_eq!(
        answer(&client, LISTED).await,
        "read committed|read committed|default"
    );
}

#[tokio::test]
async fn every_level_sets_read_committed_for_the_next_connection_to_any_node() {
    let [first, second] = Server::open_two().await;
    let admin = first.connect().await;
    for (target, value, level) in [
        ("ROLE ALL", "on", "read committed"),
        ("DATABASE meridian", "off", "repeatable read"),
        ("ROLE me", "on", "read committed"),
        ("ROLE other", "off", "read committed"),
        ("USER CURRENT_USER IN DATABASE meridian", "off", "repeatable read"),
    ] {
        let text = format!("ALTER {target} SET meridian.read_committed = {value}");
        admin.batch_execute(&text).await.unwrap();
        assert_eq!(answer(&second.connect().await, LEVEL).await, level, "{text}");
    }
    assert_eq!(answer(&admin, LEVEL).await, "repeatable read");
    let roles = "SELECT rolname, rolconfig FROM pg_roles WHERE rolconfig IS NOT NULL ORDER BY 1";
    let expected = "me|{meridian.read_committed=on} other|{meridian.read_committed=off}";
    assert_eq!(answer(&admin, roles).await, expected);

    // An explicit level holds, even if it comes from the lowest of them.
    let explicit = "ALTER ROLE ALL SET default_transaction_isolation = 'repeatable read'";
    admin.batch_execute(explicit).await.unwrap();
    let client = second
        .connect_with("options='-c meridian.read_committed=on'")
        .await;
    assert_eq!(
        answer(&client, LISTED).await,
        "repeatable read|repeatable read|global"
    );
}

#[tokio::test]
async fn the_defaults_of_a_node_yield_to_all_others() {
    let server = Server::with_settings(&[("meridian.read_committed", "on"), ("lock_timeout", "5s")]).await;
    let timeout = "SELECT setting, source FROM pg_settings WHERE name = 'lock_timeout'";
    server
        .connect()
        .await
        .batch_execute("CREATE DATABASE app")
        .await
        .unwrap();
    let client = server.try_connect("app").await.unwrap();
    assert_eq!(
        answer(&client, &format!("RESET ALL; {LEVEL}")).await,
        "read committed"
    );
    assert_eq!(answer(&client, timeout).await, "5000|configuration file");
    client
        .batch_execute("ALTER ROLE ALL SET lock_timeout = 7")
        .await
        .unwrap();
    assert_eq!(answer(&server.connect().await, timeout).await, "7|global");
    let client = server.connect_with("options='-c lock_timeout=8'").await;
    assert_eq!(answer(&client, timeout).await, "8|client");
}

#[tokio::test]
async fn simultaneous_changes_of_a_role_are_all_kept() {
    let nodes = Server::open_two().await;
    let changes = nodes.iter().cycle().zip(0..6).map(async |(node, number)| {
        let text = format!("ALTER ROLE me SET app.n{number} = 1");
        node.connect().await.batch_execute(&text).await.unwrap();
    });
    futures::future::join_all(changes).await;
    let count = "SELECT cardinality(useconfig) FROM pg_user";
    assert_eq!(answer(&nodes[0].connect().await, count).await, "6");
}

#[tokio::test]
async fn the_cancel_key_has_the_number_of_pg_backend_pid() {
    let server = Server::open().await;
    let mut socket = tokio::net::TcpStream::connect(server.address).await.unwrap();
    let mut request = Vec::new();
    let messages: [(&[u8], &[u8]); 2] = [
        (b"", b"\0\x03\0\0user\0me\0\0"),
        (b"Q", b"SELECT pg_backend_pid()\0"),
    ];
    for (tag, body) in messages {
        request.extend([tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat());
    }
    socket.write_all(&request).await.unwrap();
    let mut of_key = 0;
    let of_function = loop {
        let tag = socket.read_u8().await.unwrap();
        let mut body = vec![0; socket.read_u32().await.unwrap() as usize - 4];
        socket.read_exact(&mut body).await.unwrap();
        match tag {
            b'K' => of_key = i32::from_be_bytes(body[..4].try_into().unwrap()),
            b'D' | b'E' => break String::from_utf8_lossy(&body[6..]).into_owned(),
            _ => {}
        }
    };
    assert!(of_key > 0);
    assert_eq!(of_function, of_key.to_string());
    assert_ne!(
        answer(&server.connect().await, "SELECT pg_backend_pid()").await,
        of_function
    );
}
