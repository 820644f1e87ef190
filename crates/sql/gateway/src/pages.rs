//! The pages of the client library's scans, as the engine reads them.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_client::{Resumable, ResumableScan, Row};
use meridian_sql::SqlResult;
use meridian_sql::store::{KeyValue, Pages, ProgramPage, ProgramPages};

use crate::store::read_error;

pub(crate) struct ClientPages {
    pub(crate) scan: ResumableScan,
    /// Dropping the transaction would end the scan.
    pub(crate) _txn: Arc<Resumable>,
}

impl Pages for ClientPages {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        async move {
            while let Some(page) = self.scan.next_page().await.map_err(read_error)? {
                if !page.rows.is_empty() {
                    return Ok(entries(page.rows));
                }
            }
            Ok(Vec::new())
        }
        .boxed()
    }
}

impl ProgramPages for ClientPages {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        async move {
            let page = self.scan.next_page().await.map_err(read_error)?;
            Ok(page.map(|page| ProgramPage {
                outputs: page.outputs,
                evaluated: page.evaluated,
                entries: entries(page.rows),
            }))
        }
        .boxed()
    }
}

fn entries(rows: Vec<Row>) -> Vec<KeyValue> {
    rows.into_iter().map(|row| (row.key.0, row.value)).collect()
}
