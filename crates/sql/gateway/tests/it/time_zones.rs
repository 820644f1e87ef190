//! The time zone of a session. The expected values are those of PostgreSQL 15.

use tokio_postgres::error::SqlState;

use crate::server::{Server, code, rows};

#[tokio::test]
async fn every_form_of_a_time_zone_is_set_and_shown() {
    let server = Server::open().await;
    let client = server.connect().await;
    for (set, name, offset) in [
        ("time zone interval '+02:00' hour to minute", "<+02>-02", "7200"),
        ("time zone interval '-03:30'", "<-03:30>+03:30", "-12600"),
        ("time zone interval '5' hour", "<+05>-05", "18000"),
        ("time zone interval '05:30' hour", "<+05>-05", "18000"),
        ("time zone -7", "<-07>+07", "-25200"),
        ("time zone 5.5", "<+05:30>-05:30", "19800"),
        ("timezone = '+05:30'", "+05:30", "-19800"),
        ("timezone = 'asia/kolkata'", "Asia/Kolkata", "19800"),
        ("timezone = 'Etc/UTC'", "Etc/UTC", "0"),
    ] {
        // The end of SET LOCAL sets the former zone again, by its name.
        for text in [&format!("set {set}"), "begin; set local time zone 1; commit"] {
            rows(&client, text).await;
            let shown = "show timezone; select extract(timezone from now())::int";
            assert_eq!(rows(&client, shown).await, [name, offset], "{set}");
        }
    }
    for wrong in ["interval '1 day'", "interval '1 month'", "'Mars/Olympus'"] {
        let code = code(&client, &format!("set time zone {wrong}")).await;
        assert_eq!(code, SqlState::INVALID_PARAMETER_VALUE, "{wrong}");
    }
}

#[tokio::test]
async fn the_catalog_lists_the_time_zones() {
    let server = Server::open().await;
    let client = server.connect().await;
    let found = "select * from pg_timezone_names where name = 'Asia/Kolkata' and utc_offset > interval '5h'";
    assert_eq!(rows(&client, found).await, ["Asia/Kolkata|IST|05:30:00|f"]);
    assert_eq!(
        rows(&client, "select count(*) > 400 from pg_timezone_names").await,
        ["t"]
    );
}

#[tokio::test]
async fn a_finite_interval_is_never_read_as_an_infinite_one() {
    let server = Server::open().await;
    let client = server.connect().await;
    for extreme in [
        "-2147483648 months -2147483648 days -9223372036854775808 us",
        "2147483647 months 2147483647 days 9223372036854775807 us",
    ] {
        let refused = code(&client, &format!("SELECT interval '{extreme}'")).await;
        assert_eq!(refused.code(), "22008");
    }
}
