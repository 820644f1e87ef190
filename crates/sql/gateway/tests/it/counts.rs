//! `pg_stat_user_tables`, `pg_stat_user_indexes` and `pg_stat_database`, on two nodes.
//!
//! With `POSTGRES='host=… user=…'`, the scripts of [`like_postgresql`] run in new databases of that
//! PostgreSQL server, which checks them.

mod databases;
mod tables;

use tokio_postgres::Client;

use crate::nodes::answer;
use crate::peers::Pair;
use crate::waits::script::connect;

/// What the scripts look at.
const VIEWS: &str = "
    CREATE VIEW scans AS SELECT relname, seq_scan, seq_tup_read, idx_scan, idx_tup_fetch
        FROM pg_stat_user_tables ORDER BY 1;
    CREATE VIEW searches AS SELECT indexrelname, idx_scan, idx_tup_read, idx_tup_fetch
        FROM pg_stat_user_indexes WHERE idx_scan > 0 ORDER BY 1;
    CREATE VIEW writes AS SELECT relname, n_tup_ins, n_tup_upd, n_tup_del, n_live_tup
        FROM pg_stat_user_tables ORDER BY 1;
    CREATE VIEW here AS SELECT * FROM pg_stat_database WHERE datname = current_database()";

struct Sessions {
    a: Client,
    b: Client,
    servers: Servers,
}

enum Servers {
    Meridian(Pair),
    PostgreSql,
}

impl Sessions {
    async fn open() -> Self {
        Self::on(Pair::open().await).await
    }

    async fn on(pair: Pair) -> Self {
        let (a, b) = (pair.a.connect().await, pair.b.connect().await);
        a.batch_execute(VIEWS).await.unwrap();
        Self {
            a,
            b,
            servers: Servers::Meridian(pair),
        }
    }

    async fn of_postgresql(server: &str) -> Self {
        let admin = connect(server).await;
        let name = answer(&admin, "SELECT 'counts_' || md5(random()::text)").await;
        assert_eq!(answer(&admin, &format!("CREATE DATABASE {name}")).await, "");
        let config = format!("{server} dbname={name}");
        let (a, b) = (connect(&config).await, connect(&config).await);
        a.batch_execute(VIEWS).await.unwrap();
        Self {
            a,
            b,
            servers: Servers::PostgreSql,
        }
    }

    fn pair(&self) -> &Pair {
        let Servers::Meridian(pair) = &self.servers else {
            panic!("PostgreSQL has no pair of nodes")
        };
        pair
    }

    /// Runs lines of the form `a: statements => answer`. Without an answer, they must succeed.
    async fn run(&self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (name, rest) = line.split_once(": ").unwrap();
            let client = if name == "a" { &self.a } else { &self.b };
            match rest.split_once(" => ") {
                Some((text, expected)) => assert_eq!(answer(client, text).await, expected, "{line}"),
                None => client.batch_execute(rest).await.expect(line),
            }
            if matches!(self.servers, Servers::PostgreSql) {
                answer(client, "SELECT pg_stat_force_next_flush()").await;
            }
        }
    }
}

async fn like_postgresql(script: &str) {
    let sessions = match std::env::var("POSTGRES") {
        Ok(server) => Sessions::of_postgresql(&server).await,
        Err(_) => Sessions::open().await,
    };
    sessions.run(script).await;
}
