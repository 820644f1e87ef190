//! The initial copy of tables: the publisher's COPY TO feeds an ordinary COPY FROM.

use bytes::Bytes;
use meridian_sql_ir::catalog::subscriptions::Copied;
use meridian_sql_ir::catalog::{Catalog, Table, keys};
use meridian_sql_ir::records::{encode, load};
use meridian_sql_replication::subscriber::source::{Source, failed, quoted};
use meridian_sql_types::session::Session;
use meridian_sql_types::{Oid, SqlResult};

use super::worker::{Worker, overtaken};
use crate::engine::client::EngineSession;
use crate::syntax;

/// Copies tables in one snapshot. `tables`: each with the number of its copy.
pub(super) async fn copy_tables(
    worker: &Worker,
    session: &mut EngineSession,
    source: &Source,
    catalog: &Catalog,
    tables: &[(Oid, u64)],
) -> SqlResult<()> {
    let found = tables.iter().filter_map(|(oid, _)| catalog.table(*oid));
    let names: Vec<String> = found.map(|table| qualified(catalog, table)).collect();
    let lsn = source.begin_snapshot(&names).await?;
    for &(table, copy) in tables {
        worker
            .status
            .send_modify(|status| status.copying = Some((table, 0)));
        let copied = Copied {
            table,
            copy,
            lsn,
            rows: 0,
        };
        copy_table(worker, session, source, copied).await?;
        worker.status.send_modify(|status| {
            status.copying = None;
            status.failure.take_if(|failure| failure.lsn == 0);
        });
    }
    Ok(())
}

fn qualified(catalog: &Catalog, table: &Table) -> String {
    format!(
        "{}.{}",
        quoted(catalog.schema_name(table.schema)),
        quoted(&table.name)
    )
}

async fn run(session: &mut EngineSession, text: &str) -> SqlResult<()> {
    for statement in syntax::parse(text)? {
        Box::pin(session.run_statement(syntax::undescribed(statement), Vec::new(), 0)).await?;
    }
    Ok(())
}

/// Each message is one row.
async fn next_row(source: &Source) -> SqlResult<Option<Bytes>> {
    let row = source.publisher.receive().await;
    row.map_err(|error| failed("copy a table from", error))
}

async fn copy_table(
    worker: &Worker,
    session: &mut EngineSession,
    source: &Source,
    mut copied: Copied,
) -> SqlResult<()> {
    let txn = worker.begin(session).await?;
    let key = keys::subscription_copy(worker.subscription.oid, copied.table);
    let stored: Option<Copied> = load(&*txn, key.clone()).await?;
    if stored.is_some_and(|stored| stored.copy == copied.copy) {
        return Err(overtaken());
    }
    let catalog = session.transaction().await?.catalog.clone();
    let Some(table) = catalog.table(copied.table) else {
        session.undo().await;
        return Ok(());
    };
    let schema = catalog.schema_name(table.schema);
    let columns = source.begin_copy(schema, table).await?;
    let name = qualified(&catalog, table);
    if columns.is_empty() {
        // COPY has no empty list of columns, and without a list it would fill the first one.
        while next_row(source).await?.is_some() {
            run(session, &format!("INSERT INTO {name} DEFAULT VALUES")).await?;
            copied.rows += 1;
        }
    } else {
        run(session, &format!("COPY {name} ({columns}) FROM STDIN")).await?;
        while let Some(row) = next_row(source).await? {
            session.copy_read(&row, false).await?;
            session.take_notices();
            copied.rows += 1;
            worker.status.send_modify(|status| {
                status.copying = Some((copied.table, copied.rows));
                status.failure.take_if(|failure| failure.code.starts_with("08"));
            });
        }
        Box::pin(session.copy_finish(None)).await?;
    }
    txn.put(key, encode(&copied)?).await?;
    Box::pin(session.commit()).await
}
