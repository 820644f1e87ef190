//! A session that knows a few statements, and a server with it.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, pending, ready};
use meridian_postgres::{Gate, Limits, serve_and_drain};
use meridian_sql_types::error::{ErrorNames, state};
use meridian_sql_types::session::{
    Batch, CopyFormat, CopyRow, Execution, Notice, Portal, Prepared, ResultColumn, Session, Statement,
    StatementKind, TransactionStatus,
};
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult, Type};
use meridian_tls::NodeTls;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

static VERIFIER: LazyLock<String> = LazyLock::new(|| postgres_protocol::password::scram_sha_256(b"secret"));

/// What the sessions of a server have done.
#[derive(Default)]
pub struct Log {
    pub open: AtomicUsize,
    pub aborted: AtomicUsize,
    pub executed: AtomicUsize,
    pub fetched: AtomicUsize,
    pub copied: Mutex<Vec<u8>>,
    pub settings: Mutex<Vec<(String, String)>>,
    pub needs_tls: AtomicBool,
    pub wrong_passwords: AtomicUsize,
}

/// Lets in everybody, or the user `alice` with the password `secret`.
pub struct FakeGate {
    pub needs_login: bool,
    pub log: Arc<Log>,
}

impl Gate for FakeGate {
    fn verifier(&self, user: &str) -> Option<String> {
        (user == "alice").then(|| VERIFIER.clone())
    }

    fn needs_login(&self) -> bool {
        self.needs_login
    }

    fn needs_tls(&self) -> bool {
        self.log.needs_tls.load(SeqCst)
    }

    fn check_login(&self, _user: &str, _address: IpAddr) -> SqlResult<()> {
        if self.log.wrong_passwords.load(SeqCst) < 2 {
            return Ok(());
        }
        Err(SqlError::new(state::INVALID_PASSWORD, "too many wrong passwords"))
    }

    fn login_ended(&self, _user: &str, _address: IpAddr, is_right: bool) -> Duration {
        if !is_right {
            self.log.wrong_passwords.fetch_add(1, SeqCst);
        }
        Duration::ZERO
    }

    fn open(
        &self,
        _user: &str,
        _verifier: Option<String>,
        _address: IpAddr,
        database: &str,
        settings: &[(String, String)],
    ) -> BoxFuture<'_, SqlResult<Box<dyn Session>>> {
        settings.clone_into(&mut self.log.settings.lock());
        let opened = if database == "missing" {
            Err(SqlError::new(
                state::INVALID_CATALOG_NAME,
                "database \"missing\" does not exist",
            ))
        } else {
            Ok(Box::new(FakeSession::new(self.log.clone())) as Box<dyn Session>)
        };
        ready(opened).boxed()
    }
}

/// A running server.
pub struct Running {
    pub address: SocketAddr,
    pub log: Arc<Log>,
    pub shutdown: CancellationToken,
    pub ended: JoinHandle<std::io::Result<()>>,
}

impl Running {
    /// A server for everybody.
    pub async fn open() -> Self {
        Self::start(false, None, Limits::default()).await
    }

    pub async fn start(needs_login: bool, tls: Option<Arc<NodeTls>>, limits: Limits) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let log = Arc::new(Log::default());
        let gate = Arc::new(FakeGate {
            needs_login,
            log: log.clone(),
        });
        let shutdown = CancellationToken::new();
        let ended = tokio::spawn(serve_and_drain(
            limits,
            Duration::ZERO,
            socket,
            gate,
            tls,
            shutdown.clone(),
        ));
        Self {
            address,
            log,
            shutdown,
            ended,
        }
    }

    /// Waits until the sessions have done something.
    pub async fn until(&self, is_done: impl Fn(&Log) -> bool) {
        for _ in 0..1_000 {
            if is_done(&self.log) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("it did not happen in time");
    }
}

enum Rows {
    Counting { next: usize, last: usize },
    Values(Vec<Datum>),
}

struct FakeSession {
    log: Arc<Log>,
    status: TransactionStatus,
    has_conflict: bool,
    context: Context,
    portals: Vec<Rows>,
    notices: Vec<Notice>,
    settings: Vec<(String, String)>,
    statement_timeout_ms: u64,
    idle_timeout_ms: u64,
    copied: usize,
}

impl FakeSession {
    fn new(log: Arc<Log>) -> Self {
        log.open.fetch_add(1, SeqCst);
        Self {
            log,
            status: TransactionStatus::Idle,
            has_conflict: false,
            context: Context::default(),
            portals: Vec::new(),
            notices: Vec::new(),
            settings: [
                ("server_version", "15.0 (Meridian)"),
                ("server_encoding", "UTF8"),
                ("client_encoding", "UTF8"),
                ("standard_conforming_strings", "on"),
                ("TimeZone", "Europe/Berlin"),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
            statement_timeout_ms: 0,
            idle_timeout_ms: 0,
            copied: 0,
        }
    }

    fn fail<T>(&mut self, error: SqlError) -> SqlResult<T> {
        if self.status == TransactionStatus::Open {
            self.status = TransactionStatus::Failed;
        }
        Err(error)
    }

    fn rows(&mut self, rows: Rows) -> Execution {
        self.portals.push(rows);
        Execution::Rows(Portal(self.portals.len() as u64 - 1))
    }

    fn run(&mut self, text: &str, parameters: Vec<Datum>) -> SqlResult<Execution> {
        let done = |tag: &str| Ok(Execution::Done(tag.to_owned()));
        if self.status == TransactionStatus::Failed && text != "ROLLBACK" && text != "COMMIT" {
            return self.fail(SqlError::new(
                state::IN_FAILED_SQL_TRANSACTION,
                "current transaction is aborted",
            ));
        }
        match text {
            "BEGIN" | "START TRANSACTION" => {
                self.status = TransactionStatus::Open;
                done("BEGIN")
            }
            "COMMIT" | "ROLLBACK" => {
                self.status = TransactionStatus::Idle;
                done(text)
            }
            "DEALLOCATE s" => self
                .context
                .objects
                .deallocate("s")
                .and_then(|_| done("DEALLOCATE")),
            "SELECT error" => {
                let names = ErrorNames {
                    schema: Some("public".to_owned()),
                    table: Some("t".to_owned()),
                    column: Some("c".to_owned()),
                    constraint: Some("t_pkey".to_owned()),
                    ..ErrorNames::default()
                };
                let error = SqlError::new(state::UNIQUE_VIOLATION, "duplicate key")
                    .detail("Key (c)=(1) already exists.")
                    .hint("Use another one.")
                    .at(Some(8))
                    .names(names);
                self.fail(error)
            }
            "SELECT notice" => {
                self.notices.push(Notice {
                    severity: "NOTICE",
                    error: SqlError::new("00000", "take note"),
                });
                done("SELECT 0")
            }
            "SELECT conflict" => {
                self.has_conflict = true;
                Ok(self.rows(Rows::Values(vec![Datum::text("x")])))
            }
            "SELECT quick_timeout" => {
                self.statement_timeout_ms = 100;
                done("SET")
            }
            "SELECT quick_idle_timeout" => {
                self.idle_timeout_ms = 100;
                done("SET")
            }
            "SELECT counting" => Ok(self.rows(Rows::Counting { next: 1, last: 10 })),
            "SELECT endless" => Ok(self.rows(Rows::Counting {
                next: 1,
                last: usize::MAX,
            })),
            "SELECT $1" | "SELECT $1::INT" => Ok(self.rows(Rows::Values(parameters))),
            "COPY t FROM STDIN" => Ok(Execution::CopyIn(CopyFormat {
                is_binary: false,
                columns: 1,
            })),
            "COPY t TO STDOUT" => {
                self.portals.push(Rows::Counting {
                    next: 1,
                    last: 10_000,
                });
                let format = CopyFormat {
                    is_binary: false,
                    columns: 1,
                };
                Ok(Execution::CopyOut(format, Portal(self.portals.len() as u64 - 1)))
            }
            _ => match text
                .strip_prefix("SELECT '")
                .and_then(|text| text.strip_suffix('\''))
            {
                Some(value) => Ok(self.rows(Rows::Values(vec![Datum::text(value)]))),
                None => done("OTHER"),
            },
        }
    }
}

impl Drop for FakeSession {
    fn drop(&mut self) {
        self.log.open.fetch_sub(1, SeqCst);
    }
}

impl Session for FakeSession {
    fn parse(&mut self, text: &str) -> SqlResult<Vec<Arc<Statement>>> {
        if text.matches('\'').count() % 2 == 1 {
            return self.fail(SqlError::new(state::SYNTAX_ERROR, "unterminated string"));
        }
        let statement = |part: &str| {
            let words = part.split_whitespace().collect::<Vec<_>>().join(" ");
            let kind = match words.as_str() {
                "" => return None,
                "COMMIT" => StatementKind::Commit,
                "ROLLBACK" => StatementKind::Rollback,
                _ => StatementKind::Other,
            };
            Some(Statement::new(part.into(), 0..part.len(), kind, Box::new(words)))
        };
        Ok(text.split(';').filter_map(statement).map(Arc::new).collect())
    }

    fn prepare<'a>(
        &'a mut self,
        statement: &'a Arc<Statement>,
        parameters: &'a [Oid],
    ) -> BoxFuture<'a, SqlResult<Arc<Prepared>>> {
        let text = statement.tree::<String>().unwrap().clone();
        let known = parameters.first().filter(|oid| oid.0 != 0);
        let own = if text.ends_with("::INT") {
            Oid::INT4
        } else {
            Oid::TEXT
        };
        let ty = known.copied().unwrap_or(own);
        let column = ResultColumn {
            name: "value".to_owned(),
            ty: Type::from(ty),
            source: (Oid(0), 0),
        };
        let has_rows = text.starts_with("SELECT")
            && !matches!(
                text.as_str(),
                "SELECT notice" | "SELECT quick_timeout" | "SELECT quick_idle_timeout"
            );
        let parameters = if text.contains("$1") { vec![ty] } else { Vec::new() };
        ready(Ok(Arc::new(Prepared {
            statement: statement.clone(),
            parameters,
            columns: has_rows.then(|| vec![column]),
        })))
        .boxed()
    }

    fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        parameters: Vec<Datum>,
    ) -> BoxFuture<'_, SqlResult<Execution>> {
        self.log.executed.fetch_add(1, SeqCst);
        let text = prepared.statement.tree::<String>().unwrap().clone();
        if text == "SELECT sleep" {
            return pending().boxed();
        }
        ready(self.run(&text, parameters)).boxed()
    }

    fn fetch(&mut self, portal: Portal, limit: usize) -> BoxFuture<'_, SqlResult<Batch>> {
        self.log.fetched.fetch_add(1, SeqCst);
        let batch = match &mut self.portals[portal.0 as usize] {
            Rows::Counting { next, last } => {
                let first = *next;
                let end = first + if limit == 0 { 1_000 } else { limit };
                let end = end.min(last.saturating_add(1));
                *next = end;
                Batch {
                    rows: (first..end).map(|n| vec![Datum::text(n.to_string())]).collect(),
                    done: (end > *last).then(|| format!("SELECT {last}")),
                }
            }
            Rows::Values(values) => Batch {
                rows: vec![std::mem::take(values)],
                done: Some("SELECT 1".to_owned()),
            },
        };
        ready(Ok(batch)).boxed()
    }

    fn close(&mut self, _portal: Portal) {}

    fn copy_in(&mut self, data: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.copied += data.iter().filter(|byte| **byte == b'\n').count();
        if data.starts_with(b"bad") {
            let failed = self.fail(SqlError::new(state::BAD_COPY_FILE_FORMAT, "bad data"));
            return ready(failed).boxed();
        }
        self.log.copied.lock().extend_from_slice(&data);
        ready(Ok(())).boxed()
    }

    fn copy_end(&mut self, failure: Option<String>) -> BoxFuture<'_, SqlResult<String>> {
        let ended = match failure {
            None => Ok(format!("COPY {}", std::mem::take(&mut self.copied))),
            Some(reason) => {
                let message = format!("COPY from stdin failed: {reason}");
                self.fail(SqlError::new(state::QUERY_CANCELED, message))
            }
        };
        ready(ended).boxed()
    }

    fn copy_out(&mut self, portal: Portal) -> BoxFuture<'_, SqlResult<(Vec<CopyRow>, Option<String>)>> {
        async move {
            let batch = self.fetch(portal, 0).await?;
            let line = |row: Vec<Datum>| CopyRow::plain(format!("{}\n", row[0].as_text().unwrap()));
            let done = batch.done.map(|tag| tag.replace("SELECT", "COPY"));
            Ok((batch.rows.into_iter().map(line).collect(), done))
        }
        .boxed()
    }

    fn sync(&mut self) -> BoxFuture<'_, SqlResult<()>> {
        let committed = if std::mem::take(&mut self.has_conflict) {
            Err(SqlError::new(state::SERIALIZATION_FAILURE, "conflict"))
        } else {
            Ok(())
        };
        ready(committed).boxed()
    }

    fn abort(&mut self) {
        self.log.aborted.fetch_add(1, SeqCst);
        let _ = self.fail::<()>(SqlError::internal("aborted"));
    }

    fn status(&self) -> TransactionStatus {
        self.status
    }

    fn context(&self) -> &Context {
        &self.context
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    fn take_settings(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.settings)
    }

    fn timeout_ms(&self, name: &str) -> u64 {
        match name {
            "statement_timeout" => self.statement_timeout_ms,
            "idle_in_transaction_session_timeout" => self.idle_timeout_ms,
            "idle_session_timeout" | "transaction_timeout" => 0,
            _ => panic!("{name}"),
        }
    }
}
