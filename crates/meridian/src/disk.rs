//! Watches the disks of a node: reports their room to the query processors, and keeps a ballast
//! file on each. [`Space`] has the rules.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_files::{FILE_MODE, Files, Space};
use meridian_rpc::disk::{DiskUse, REPORT_INTERVAL};
use meridian_rpc::internal::disk_server::{Disk, DiskServer};
use meridian_rpc::internal::{DiskRoom, WatchRoomRequest};
use meridian_rpc::{Env, Service};
use meridian_types::Role;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

const BALLAST_FILE: &str = "BALLAST";
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);

/// A file system on which a node keeps data.
#[derive(Clone)]
pub(crate) struct Volume {
    dir: PathBuf,
    /// The role whose data decides the reserve.
    pub(crate) role: Role,
    has_ballast: bool,
}

impl Volume {
    /// Those of a node: the directory of a role may be a mount of its own. Gives up the ballast of
    /// a full one, so that the services can start.
    pub(crate) fn open_all(data_dir: &Path, roles: &[Role], is_process: bool) -> Vec<Self> {
        let device = |dir: &Path| fs::metadata(dir).ok().map(|found| found.dev());
        let mut volumes = Vec::new();
        for role in [Role::Storage, Role::Journal]
            .into_iter()
            .filter(|role| roles.contains(role))
        {
            let own = data_dir.join(role.name());
            let is_mounted = own.exists() && device(&own) != device(data_dir);
            volumes.push(Self {
                dir: if is_mounted { own } else { data_dir.to_owned() },
                role,
                // The nodes of an embedded cluster share one disk.
                has_ballast: is_process || role == Role::Storage,
            });
        }
        volumes.dedup_by(|one, other| one.dir == other.dir);
        for volume in &volumes {
            if Space::of(&volume.dir).is_some_and(|space| space.spare() == 0) {
                volume.measure(DiskUse::default());
            }
        }
        volumes
    }

    fn measure(&self, used: DiskUse) -> DiskRoom {
        if self.has_ballast
            && let Err(error) = self.adjust_ballast(used)
        {
            tracing::debug!(dir = %self.dir.display(), %error, "cannot resize the ballast file");
        }
        room(Space::of(&self.dir), used)
    }

    fn adjust_ballast(&self, used: DiskUse) -> io::Result<()> {
        let path = self.dir.join(BALLAST_FILE);
        let present = fs::metadata(&path).map_or(0, |file| file.len());
        let wanted =
            Space::of(&self.dir).map(|space| space.ballast(used.stored_bytes, used.needed_bytes, present));
        match wanted.filter(|wanted| *wanted != present) {
            None => Ok(()),
            Some(0) => {
                tracing::warn!(file = %path.display(), "the disk has no space left: deleting the ballast file");
                fs::remove_file(path)
            }
            Some(wanted) => {
                let file = OpenOptions::new()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .mode(FILE_MODE)
                    .open(path)?;
                fallocate(&file, FallocateFlags::empty(), 0, wanted)?;
                file.set_len(wanted)
            }
        }
    }
}

fn room(space: Option<Space>, used: DiskUse) -> DiskRoom {
    space.map_or(DiskRoom::UNLIMITED, |space| DiskRoom {
        growth_bytes: space.for_growth(used.stored_bytes, used.needed_bytes),
        deletion_bytes: space.for_deletions(used.stored_bytes),
        upkeep_bytes: space.for_upkeep(),
        reserve_bytes: space.reserve(used.stored_bytes),
    })
}

/// What a monitor measures.
pub(crate) enum Source {
    /// Each volume, with the service of its role.
    Real(Arc<[(Volume, Arc<dyn Service>)]>),
    Simulated(Arc<dyn Files>),
}

impl Source {
    /// The room on the fullest disk. `None` when the runtime shuts down.
    async fn measure(&self) -> Option<DiskRoom> {
        let volumes = match self {
            Self::Real(volumes) => volumes.clone(),
            Self::Simulated(files) => return Some(room(files.space(), DiskUse::default())),
        };
        let measured = tokio::task::spawn_blocking(move || {
            let rooms = volumes
                .iter()
                .map(|(volume, service)| volume.measure(service.disk_use()));
            rooms.min_by_key(|room| (room.growth_bytes, room.upkeep_bytes))
        });
        measured.await.ok().flatten()
    }
}

/// The room on the disks of one node.
#[derive(Clone)]
pub(crate) struct DiskMonitor(watch::Receiver<DiskRoom>);

impl DiskMonitor {
    /// Measures until `stop` is cancelled, which also ends all streams of reports.
    pub(crate) async fn start(env: &Env, source: Source, stop: CancellationToken) -> Self {
        let node = env.node.clone();
        let activity = env.network.activity().clone();
        let (sender, receiver) = watch::channel(source.measure().await.unwrap_or(DiskRoom::UNLIMITED));
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            let mut last = DiskRoom::UNLIMITED;
            let mut due = Instant::now();
            while let Some(room) = source.measure().await {
                match (last.growth_bytes, room.growth_bytes) {
                    (1.., 0) => tracing::warn!(%node, "the disk is full: delete data, or enlarge it"),
                    (0, 1..) => tracing::info!(%node, "the disk has room again"),
                    _ => {}
                }
                // Receivers wait for two intervals, which is less than one and a quiescent tick.
                let is_due = due <= Instant::now() || activity.is_quiescent();
                if is_due || !(room.is_ample() && last.is_ample()) {
                    sender.send_replace(room);
                    due = Instant::now() + REPORT_INTERVAL;
                }
                // With little room, commits wait for fresh reports.
                if !room.is_ample() {
                    activity.note();
                }
                last = room;
                activity.sleep(MEASURE_INTERVAL).await;
            }
        }));
        Self(receiver)
    }

    pub(crate) fn room(&self) -> DiskRoom {
        *self.0.borrow()
    }

    pub(crate) fn server(&self) -> DiskServer<Self> {
        DiskServer::new(self.clone())
    }
}

#[tonic::async_trait]
impl Disk for DiskMonitor {
    type WatchRoomStream = BoxStream<'static, Result<DiskRoom, Status>>;

    async fn watch_room(
        &self,
        _: Request<WatchRoomRequest>,
    ) -> Result<Response<Self::WatchRoomStream>, Status> {
        Ok(Response::new(WatchStream::new(self.0.clone()).map(Ok).boxed()))
    }
}
