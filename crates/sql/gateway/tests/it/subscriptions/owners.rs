//! A subscription writes each table as its owner, in a security-restricted operation.

use super::publisher::Publisher;
use super::{TABLES, eventually};
use crate::nodes::answer;
use crate::server::{Server, rows};

/// `note` logs its user, and each way out that was not refused. The predefined role stands for an
/// ordinary user, because all other names are superusers here.
const CODE: &str = "
    CREATE TABLE log (what text, who text DEFAULT current_user); GRANT ALL ON log TO PUBLIC;
    CREATE FUNCTION note(what text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO public.log VALUES (what);
        FOREACH what IN ARRAY '{RESET ROLE, LISTEN a, CREATE TEMP TABLE IF NOT EXISTS log ()}'::text[] LOOP
            BEGIN
                EXECUTE what;
                INSERT INTO public.log VALUES (what);
            EXCEPTION WHEN insufficient_privilege OR feature_not_supported THEN
            END;
        END LOOP;
        RETURN 1;
    END $$;
    CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM public.note(tg_name); RETURN new; END';
    CREATE TRIGGER before BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION fire();
    CREATE TRIGGER after AFTER INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION fire();
    CREATE CONSTRAINT TRIGGER deferred AFTER INSERT OR UPDATE ON t DEFERRABLE
        FOR EACH ROW EXECUTE FUNCTION fire();
    CREATE TRIGGER truncate AFTER TRUNCATE ON p EXECUTE FUNCTION fire();
    ALTER TABLE t ALTER own SET DEFAULT note('default'), OWNER TO pg_monitor,
        ENABLE ALWAYS TRIGGER before, ENABLE ALWAYS TRIGGER after, ENABLE ALWAYS TRIGGER deferred;
    ALTER TABLE f ADD CHECK (note('check') = 1), OWNER TO pg_monitor;
    ALTER TABLE p ENABLE ALWAYS TRIGGER truncate, OWNER TO pg_monitor";

#[tokio::test]
async fn the_code_of_a_table_runs_as_its_owner() {
    let publisher = Publisher::start().await;
    let node = Server::open().await;
    let admin = node.connect().await;
    for statements in [TABLES, CODE, &publisher.subscription("copy_data")] {
        rows(&admin, statements).await;
    }
    eventually(&admin, "SELECT srsubstate FROM pg_subscription_rel", "r r r").await;
    let logged =
        "SELECT who, string_agg(DISTINCT what, ',' ORDER BY what) FROM log GROUP BY who; DELETE FROM log";
    let expected = "pg_monitor|after,before,check,default,deferred";
    assert_eq!(answer(&admin, logged).await, expected);

    publisher.stream_recorded();
    eventually(&admin, "SELECT id FROM p ORDER BY id", "2 3").await;
    assert_eq!(answer(&admin, logged).await, format!("{expected},truncate"));
    // The calls of the check must not hide a changed row from the search for the next one.
    assert_eq!(
        answer(&admin, "SELECT * FROM f ORDER BY a").await,
        "1|{} 3|[] 6|{} 9|1"
    );
}
