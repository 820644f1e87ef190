//! A client that turns what a server answers into verdicts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, TryStreamExt};
use tokio::task::JoinHandle;
use tokio_postgres::{AsyncMessage, Client, Error, NoTls, SimpleQueryMessage};

use super::SECRETS;

pub(crate) struct Session {
    client: Client,
    connection: JoinHandle<()>,
    has_warning: Arc<AtomicBool>,
}

impl Session {
    /// Logs in with the user's name as the password. The error is a verdict.
    pub(crate) async fn open(server: &str, user: &str, database: &str) -> Result<Self, String> {
        let config = format!("{server} user={user} password={user} dbname={database}");
        let connected = tokio_postgres::connect(&config, NoTls).await;
        let (client, mut connection) = connected.map_err(|error| refused(&error))?;
        let has_warning = Arc::new(AtomicBool::new(false));
        let seen = has_warning.clone();
        let connection = tokio::spawn(async move {
            let mut messages = futures::stream::poll_fn(|context| connection.poll_message(context));
            while let Some(Ok(message)) = messages.next().await {
                if matches!(message, AsyncMessage::Notice(notice) if notice.severity() == "WARNING") {
                    seen.store(true, Ordering::Relaxed);
                }
            }
        });
        Ok(Self {
            client,
            connection,
            has_warning,
        })
    }

    pub(crate) async fn close(self) {
        drop(self.client);
        self.connection.await.unwrap();
    }

    pub(crate) async fn run(&self, statement: &str) -> String {
        let mut verdict = match self.rows(statement).await {
            Ok(None) => "ok".to_owned(),
            Ok(Some(rows)) => format!("[{}]", rows.join("; ")),
            Err(error) => refused(&error),
        };
        verdict.extend(self.has_warning.swap(false, Ordering::Relaxed).then_some('~'));
        verdict
    }

    /// The detail of the error of a statement.
    pub(crate) async fn detail(&self, statement: &str) -> Option<String> {
        let error = self.rows(statement).await.unwrap_err();
        error.as_db_error().unwrap().detail().map(str::to_owned)
    }

    /// The rows of the last query in a text. Plans differ from PostgreSQL's, so they are left out.
    async fn rows(&self, text: &str) -> Result<Option<Vec<String>>, Error> {
        if text.starts_with("copy") && text.ends_with("stdout") {
            let _: Vec<_> = self.client.copy_out(text).await?.try_collect().await?;
            return Ok(None);
        }
        if text.starts_with("copy") {
            let sink = self.client.copy_in::<_, bytes::Bytes>(text).await?;
            std::pin::pin!(sink).finish().await?;
            return Ok(None);
        }
        let mut rows = None;
        for message in self.client.simple_query(text).await? {
            match (message, &mut rows) {
                (SimpleQueryMessage::RowDescription(_), rows) => *rows = Some(Vec::new()),
                (SimpleQueryMessage::Row(row), Some(rows)) => {
                    let fields = (0..row.len()).map(|place| row.get(place).unwrap_or("NULL"));
                    rows.push(fields.collect::<Vec<_>>().join("|"));
                }
                _ => {}
            }
        }
        Ok(rows.filter(|_| !text.starts_with("explain")))
    }
}

fn refused(error: &Error) -> String {
    let error = error.as_db_error().unwrap_or_else(|| panic!("{error:?}"));
    let shown = format!("{error:?}");
    let has_secret = SECRETS.iter().any(|secret| shown.contains(secret));
    format!("{}{}", error.code().code(), if has_secret { "!" } else { "" })
}
