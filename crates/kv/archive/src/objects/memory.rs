//! Files in memory, with faults, for tests and the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::{Listed, Objects};
use crate::error::Result;

type Files = BTreeMap<String, Bytes>;
type Fault = dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync;

/// Files in memory. Clones share them.
#[derive(Clone, Default)]
pub struct MemoryObjects {
    /// The standard mutex, because `files` exports its guard.
    files: Arc<Mutex<Files>>,
    fault: Option<Arc<Fault>>,
}

impl MemoryObjects {
    /// The same files. `fault` is awaited before and after each operation, and can fail it.
    #[must_use]
    pub fn with_fault(
        &self,
        fault: impl Fn() -> BoxFuture<'static, Result<()>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            files: self.files.clone(),
            fault: Some(Arc::new(fault)),
        }
    }

    /// The files by path.
    pub fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run<T>(&self, operation: impl FnOnce(&mut Files) -> T) -> Result<T> {
        let Some(fault) = &self.fault else {
            return Ok(operation(&mut self.files()));
        };
        fault().await?;
        let result = operation(&mut self.files());
        fault().await.map(|()| result)
    }
}

#[tonic::async_trait]
impl Objects for MemoryObjects {
    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.run(|files| _ = files.insert(path.to_owned(), content)).await
    }

    async fn put_if_absent(&self, path: &str, content: Bytes) -> Result<()> {
        self.run(|files| _ = files.entry(path.to_owned()).or_insert(content))
            .await
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.run(|files| files.get(path).cloned()).await
    }

    async fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>> {
        // '0' follows '/'.
        let paths = format!("{dir}/{after}\0")..format!("{dir}0");
        let listed = |(path, content): (&String, &Bytes)| Listed {
            path: path.clone(),
            bytes: content.len() as u64,
        };
        // Backwards, so that code fails that relies on the order.
        self.run(|files| files.range(paths).rev().map(listed).collect())
            .await
    }

    async fn directories(&self, dir: &str) -> Result<Vec<String>> {
        let files = self.list(dir, "").await?;
        let name = |file: &Listed| Some(file.path.get(dir.len() + 1..)?.split_once('/')?.0.to_owned());
        Ok(files
            .iter()
            .filter_map(name)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect())
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.run(|files| _ = files.remove(path)).await
    }

    fn describe(&self, path: &str) -> String {
        path.to_owned()
    }
}
