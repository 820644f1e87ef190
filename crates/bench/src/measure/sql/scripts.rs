//! Runs the statements of files, in the simple protocol as psql does.

use std::time::{Duration, Instant};

use tokio_postgres::SimpleQueryMessage;

use crate::error::{Error, Result};
use crate::system::{SqlSession, System, message_of};
use crate::workload::sql::{Script, Step, Variables};

/// A line of what statements return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A row, as text.
    Row(Vec<Option<String>>),
    /// The end of a statement, with the number of rows that it returned or changed.
    Count(u64),
}

/// Connects to the first node, for the tables of a schema.
///
/// # Errors
/// The system does not serve SQL, or does not accept the connection.
pub async fn connect(system: &dyn System, schema: &str) -> Result<SqlSession> {
    let address = system.sql_addresses(None)?.into_iter().next();
    let address = address.ok_or_else(|| Error::Usage(format!("{} does not serve SQL", system.kind())))?;
    let session = SqlSession::connect(address).await?;
    session.use_schema(schema).await?;
    Ok(session)
}

/// Runs a file in a schema, and returns how long its statements took.
///
/// # Errors
/// A statement fails.
pub async fn load(
    system: &dyn System,
    schema: &str,
    script: Script,
    variables: Variables,
) -> Result<Duration> {
    let session = connect(system, schema).await?;
    let create = format!("CREATE SCHEMA IF NOT EXISTS {schema}");
    session.query_first(&create).await?;
    let begin = Instant::now();
    for step in script.blocks(variables).iter().flat_map(|block| &block.steps) {
        let statements = expand(&session, step).await;
        for statement in statements.map_err(Error::system("sql", "a statement failed"))? {
            session.query_first(&statement).await?;
        }
    }
    let time = begin.elapsed();
    system.maintain().await?;
    Ok(time)
}

/// The statements that a step stands for. The error is the server's message.
pub(super) async fn expand(session: &SqlSession, step: &Step) -> Result<Vec<String>, String> {
    let generator = match step {
        Step::Plain(statement) => return Ok(vec![statement.clone()]),
        Step::Generator(generator) => generator,
    };
    let messages = session.client.simple_query(generator).await;
    let messages = messages.map_err(|error| message_of(&error))?;
    let values = answers(&messages).into_iter().filter_map(|answer| match answer {
        Answer::Row(values) => Some(values),
        Answer::Count(_) => None,
    });
    Ok(values.flatten().flatten().collect())
}

/// The rows and counts among the messages of a server.
pub(super) fn answers(messages: &[SimpleQueryMessage]) -> Vec<Answer> {
    let answers = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            let values = (0..row.len()).map(|column| row.get(column).map(str::to_owned));
            Some(Answer::Row(values.collect()))
        }
        SimpleQueryMessage::CommandComplete(count) => Some(Answer::Count(*count)),
        _ => None,
    });
    answers.collect()
}
