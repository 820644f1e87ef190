//! What becomes of privileges, objects and sessions when users change, and what the audit log says.

mod audit;
mod garbage;
mod logins;
mod owned;
mod removals;
mod roles;
mod settings;
mod signals;
mod tenants;

use tokio_postgres::{Client, SimpleQueryMessage};

/// The rows of all statements, or the code of the error.
async fn run(client: &Client, text: &str) -> String {
    let messages = match client.simple_query(text).await {
        Ok(messages) => messages,
        Err(error) => return error.code().map_or("closed", |code| code.code()).to_owned(),
    };
    let row = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => {
            let fields = (0..row.len()).map(|place| row.get(place).unwrap_or("NULL"));
            Some(fields.collect::<Vec<_>>().join("|"))
        }
        _ => None,
    };
    messages.iter().filter_map(row).collect::<Vec<_>>().join(" ")
}

/// Runs statements, and compares what [`run`] returns.
async fn expect(steps: &[(&Client, &str, &str)]) {
    for (client, text, expected) in steps {
        assert_eq!(run(client, text).await, *expected, "{text}");
    }
}
