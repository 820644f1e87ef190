//! How the privileges for built-in objects are stored.
//! `tests/access/built_in.txt` has their effect.

use meridian_client::Key;
use meridian_sql::catalog::{PG_CATALOG, keys};

use crate::nodes::answer;
use crate::server::{Server, error, rows};

const STORED: &str = r#"{
    "function pg_sleep(701)": [{"to": "", "by": " bootstrap", "privileges": "", "revoked": "X"}],
    "language sql": [{"to": "", "by": " bootstrap", "privileges": "", "revoked": "U"}],
    "relation pg_shadow in schema 11": [{"to": "pooler", "by": " bootstrap", "privileges": "r"}],
    "relation pg_stat_activity in schema 11": []
}"#;

#[tokio::test]
async fn the_stored_lists_keep_their_form_and_follow_their_roles() {
    let server = Server::open().await;
    let admin = server.connect().await;
    let hardening = "CREATE USER old; REVOKE ALL ON FUNCTION pg_sleep FROM public;
        REVOKE ALL ON LANGUAGE sql FROM public; REVOKE ALL ON pg_stat_activity FROM public;
        GRANT SELECT ON pg_shadow TO old; ALTER ROLE old RENAME TO pooler";
    rows(&admin, hardening).await;
    let stored = server.store().get(Key(keys::descriptor(PG_CATALOG))).await;
    let schema: serde_json::Value = serde_json::from_slice(&stored.unwrap().unwrap()).unwrap();
    assert_eq!(
        schema["built_in_grants"],
        STORED.parse::<serde_json::Value>().unwrap()
    );

    let refused = error(&admin, "DROP ROLE pooler").await;
    assert_eq!(refused.detail(), Some("privileges for relation pg_shadow"));
    rows(&admin, "DROP OWNED BY pooler; DROP ROLE pooler").await;
    rows(&admin, "CREATE USER pooler").await;
    assert_eq!(
        answer(&admin, "SET ROLE pooler; TABLE pg_shadow").await,
        "error 42501"
    );
}
