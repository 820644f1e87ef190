//! Protects the tables of SQL from changes by other programs.

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_types::{Key, KeyRange, TABLES_MARKERS, Timestamp};
use tokio::time::Instant;

use crate::processor::Processor;
use crate::trace::Span;

impl Processor {
    /// Refuses a transaction that writes keys of SQL without being one of an SQL engine. Programs
    /// that have used these keys before SQL may go on, until the first table or database is
    /// created. Returns the read set to validate at the commit, so that this cannot happen in
    /// between.
    pub(crate) async fn check_tables(
        &self,
        start: Timestamp,
        deadline: Instant,
        span: &Span,
    ) -> KvResult<[KeyRange; 2]> {
        let markers = TABLES_MARKERS.map(bytes::Bytes::from_static);
        let found = self.storage.get(start, markers.to_vec(), deadline, span).await?;
        if found.iter().any(|found| found.value.is_some()) {
            return Err(KvError::denied(
                "keys that begin with the bytes ff 53 belong to SQL tables: change them with SQL",
            ));
        }
        Ok(markers
            .map(Key)
            .map(|key| KeyRange::new(key.clone(), key.successor())))
    }
}
