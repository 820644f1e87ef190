//! Forks: embedded clusters that read their past from an archive when they need it.

use std::sync::{Arc, mpsc};

use meridian_archive::{Location, Order, View};
use meridian_storage::Origin;
use meridian_storage::store::{Base, Direction, VersionWrite};
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::runtime::{Builder, Handle, RuntimeFlavor};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::cluster_file::{Past, begin, past};
use super::options::Options;
use crate::config::File;
use crate::error::Error;
use crate::restore;

/// Makes the new directory of `options` a fork of the view, which was opened at `location`.
/// [`Cluster::start`](super::Cluster::start) then runs it. Returns the id of the fork: pass it to
/// [`View::pin`], or the archive may remove files that the fork needs.
pub async fn fork(options: &Options, location: Location, view: &View) -> Result<String, Error> {
    let restored = restore::admit(view, &[KeyRange::all()]).await?;
    let (file, _) = begin(
        options,
        Past {
            restored,
            archive: Some(location),
        },
    )?;
    Ok(file.cluster.id.unwrap_or_default().to_string())
}

/// Gives the storage nodes of a fork their past, and keeps watches from beginning in it.
pub(super) async fn attach(options: &Options, file: &mut File) -> Result<(), Error> {
    let Some(Past {
        restored,
        archive: Some(location),
    }) = past(&options.data_dir)?
    else {
        return Ok(());
    };
    let base = Arc::new(ArchivedBase::open(location, Timestamp(restored.at)).await?);
    let archive = base.view.archive();
    if archive.cluster().to_string() != restored.cluster {
        return Err(Error::Usage(format!(
            "this is a fork of cluster {}, but {archive:?} now holds the archive of another one: put the first back",
            restored.cluster
        )));
    }
    for node in &mut file.nodes {
        node.settings.storage.origin = Origin::Fork(base.clone());
        node.settings.query.restored_at = Timestamp(restored.at);
    }
    Ok(())
}

/// A store cannot await, so the view is read on a thread with a runtime of its own.
#[derive(Debug)]
struct ArchivedBase {
    view: Arc<View>,
    reader: Handle,
    _stops_reader: DropGuard,
}

impl ArchivedBase {
    async fn open(location: Location, at: Timestamp) -> Result<Self, Error> {
        let failed = |error: &dyn std::error::Error| {
            Error::Usage(format!("the thread that reads the archive: {error}"))
        };
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| failed(&error))?;
        let (reader, stop) = (runtime.handle().clone(), CancellationToken::new());
        let guard = stop.clone().drop_guard();
        let thread = std::thread::Builder::new().name("fork".to_owned());
        thread
            .spawn(move || runtime.block_on(stop.cancelled()))
            .map_err(|error| failed(&error))?;
        let opened = reader.spawn(async move { location.open().await?.view(Some(at)).await });
        let view = opened.await.map_err(|error| failed(&error))??;
        Ok(Self {
            view: Arc::new(view),
            reader,
            _stops_reader: guard,
        })
    }
}

impl Base for ArchivedBase {
    fn at(&self) -> Timestamp {
        self.view.at()
    }

    fn page(
        &self,
        range: &KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Result<(Vec<VersionWrite>, Option<Key>), String> {
        let order = match direction {
            Direction::Forward => Order::Ascending,
            Direction::Reverse => Order::Descending,
        };
        let (view, range, (answer, answered)) = (self.view.clone(), range.clone(), mpsc::sync_channel(1));
        self.reader
            .spawn(async move { answer.send(view.page(&range, order, limit).await).is_ok() });
        let page = match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(|| answered.recv()),
            _ => answered.recv(),
        };
        let page = page
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        let resume = page.rest.and_then(|rest| match direction {
            Direction::Forward => Some(rest.start),
            Direction::Reverse => rest.end,
        });
        Ok((page.rows.into_iter().map(restore::version).collect(), resume))
    }
}
