//! Protects the tables of SQL from changes by other programs.

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_types::{Key, KeyRange, TABLES_CATALOG, Timestamp};
use tokio::time::Instant;

use crate::processor::Processor;
use crate::trace::Span;

impl Processor {
    /// Refuses a transaction that writes keys of SQL without being one of an SQL engine. Programs
    /// that have used these keys before SQL may go on, until the first table is created. Returns
    /// what must be checked at the commit, so that this cannot happen in between.
    pub(crate) async fn check_tables(
        &self,
        start: Timestamp,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<KeyRange> {
        let catalog = bytes::Bytes::from_static(TABLES_CATALOG);
        let found = self
            .storage()
            .get(start, vec![catalog.clone()], deadline, span)
            .await?;
        if found.iter().any(|found| found.value.is_some()) {
            return Err(KvError::denied(
                "keys that begin with the bytes ff 53 belong to SQL tables: change them with SQL",
            ));
        }
        let catalog = Key(catalog);
        Ok(KeyRange::new(catalog.clone(), catalog.successor()))
    }
}
