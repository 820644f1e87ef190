//! Which errors the handlers of PL/pgSQL catch.

use meridian_sql_plpgsql::catches;
use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;

#[test]
fn no_handler_hides_a_conflict_or_an_outage() {
    for code in [
        state::SERIALIZATION_FAILURE,
        state::CONNECTION_FAILURE,
        state::SNAPSHOT_TOO_OLD,
    ] {
        let error = SqlError::new(code, "from the store");
        assert!(!catches(None, &error) && !catches(Some(code), &error), "{code}");
    }
    assert!(catches(None, &SqlError::new(state::DEADLOCK_DETECTED, "")));
}
