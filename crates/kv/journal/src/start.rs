//! Starts a journal node: opens its disk, recovers its log, and starts the writer and the trimmer.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_protocol::events;
use meridian_rpc::{Env, ServiceFailure, Started};
use meridian_types::mutation::PATHS;
use meridian_types::{DiskId, NodeName, StreamId};
use rand::Rng;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, Writer};
use crate::disk::{self, DiskIdentity};
use crate::divergence::Divergence;
use crate::error::StartError;
use crate::files::Files;
use crate::journal::slots::SqlNodes;
use crate::journal::{Journal, JournalParts};
use crate::service::JournalService;
use crate::stream::Stream;
use crate::trimmer::Trimmer;
use crate::wal::format::{Body, DiskLabel};
use crate::wal::{Location, Scan, Segments, Wal};
use crate::writer::LogWriter;

/// Starts a journal node on the registered disk `files`, and locks it. `replicas` are the journal
/// nodes that the cluster was created with. Returns when the log is recovered. `Started.stopped`
/// ends when the node has stopped, with an error if its disk failed.
///
/// If `sql` names nodes, nothing is trimmed until one has reported on the replication slots.
pub fn start(
    sql: SqlNodes,
    config: Config,
    env: Env,
    identity: DiskIdentity,
    replicas: Vec<NodeName>,
    files: Arc<dyn Files>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<Started, StartError>> {
    Box::pin(async move {
        config.check()?;
        let lock = lock(&*files)?;
        let (identity, OpenLog { wal, streams, unread }) = open(&config, &env, identity, &files)?;
        let label = label_of(&identity);
        let parts = JournalParts {
            config,
            identity,
            replicas: replicas.clone(),
            clock: env.clock.clone(),
            segments: Segments::new(files.clone()),
            end: wal.end(),
        };
        let journal = Arc::new(Journal::new(parts, streams));
        journal.recover_committed();
        journal.recover_slots(sql)?;
        journal.recover_histories()?;
        let divergence = Divergence::open(
            journal.clone(),
            env.network.clone(),
            replicas,
            label.disk.to_string(),
        )?;
        let watching = divergence.clone().run(lock.clone());
        let writer = LogWriter::new(journal.clone(), wal, lock.clone()).with_env(env.clone());
        let activity = env.network.activity().clone();
        let trimmer = Trimmer::new(journal.clone(), env, files, label, unread, lock);
        let upkeep = async { tokio::join!(trimmer.run(), watching).0 };
        let stopped = tokio::spawn(supervise(journal.clone(), writer, upkeep, shutdown));
        let service = Arc::new(JournalService {
            journal,
            divergence,
            activity,
        });
        Ok(Started { service, stopped })
    })
}

/// Locks the directory against other processes.
pub(crate) fn lock(files: &dyn Files) -> Result<Arc<dyn Send + Sync>, StartError> {
    let lock = files.lock().map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => StartError::Locked {
            dir: files.describe("."),
        },
        _ => StartError::io("lock", &files.describe("."), error),
    })?;
    Ok(lock.into())
}

/// A recovered log.
struct OpenLog {
    wal: Wal,
    streams: BTreeMap<StreamId, Stream>,
    /// The segments that recovery did not read.
    unread: Vec<u64>,
}

/// Opens the disk. If it lost data and the configuration says that it replaces a lost disk, starts
/// over with an empty log.
fn open(
    config: &Config,
    env: &Env,
    identity: DiskIdentity,
    files: &Arc<dyn Files>,
) -> Result<(DiskIdentity, OpenLog), StartError> {
    let lost = match open_registered(config, env, &identity, files) {
        Ok(log) => return Ok((identity, log)),
        Err(
            error
            @ (StartError::Lost { .. } | StartError::Outdated { .. } | StartError::NotRegistered { .. }),
        ) if config.replace_lost_disk => error,
        Err(error) => return Err(error.on_disk(identity.disk_id)),
    };
    let identity = DiskIdentity {
        disk_id: new_disk_id(env),
        rejoining: true,
        ..identity
    };
    tracing::error!(
        node = %env.node, error = %lost, new_disk = %identity.disk_id,
        "the disk is replaced: the log begins empty and is rebuilt from the other replicas"
    );
    disk::replace_in(&**files, &identity)?;
    let log = open_registered(config, env, &identity, files)?;
    Ok((identity, log))
}

fn open_registered(
    config: &Config,
    env: &Env,
    identity: &DiskIdentity,
    files: &Arc<dyn Files>,
) -> Result<OpenLog, StartError> {
    let found = disk::load_from(&**files)?;
    if found != *identity || found.node != env.node {
        let expected = DiskLabel {
            node: env.node.clone(),
            ..label_of(identity)
        };
        let file = files.describe("IDENTITY");
        return Err(StartError::wrong_disk(file, &label_of(&found), &expected));
    }
    disk::check_current(&**files)?;
    let label = label_of(identity);
    let mut streams = BTreeMap::new();
    let mut each = |record, location| recover(&mut streams, identity, config, record, location);
    // Whether to replace the disk is decided now, so any damage must be found now.
    let scan = match config.replace_lost_disk {
        true => Scan::All,
        false => Scan::Newest,
    };
    let (wal, recovered) = Wal::open(files.clone(), label, config.segment_bytes, scan, &mut each)?;
    for stream in streams.values_mut() {
        stream.log.on_recovered_all();
    }
    tracing::info!(
        node = %env.node, disk = %identity.disk_id, records = recovered.records, cut_bytes = recovered.cut_bytes,
        streams = streams.len(), unread_segments = recovered.unread.len(), "log recovered"
    );
    let disk = identity.disk_id.0.as_u128();
    tracing::trace!(target: events::TARGET, event = "mounted", disk);
    for (id, stream) in &streams {
        let (promised, last) = (stream.log.promised(), stream.log.last());
        tracing::trace!(
            target: events::TARGET, event = "recovered", stream = id.0, promised = promised.0, epoch = last.epoch.0,
            lsn = last.lsn.0
        );
    }
    let unread = recovered.unread;
    Ok(OpenLog { wal, streams, unread })
}

pub(crate) fn label_of(identity: &DiskIdentity) -> DiskLabel {
    DiskLabel {
        cluster: identity.cluster,
        node: identity.node.clone(),
        disk: identity.disk_id,
    }
}

/// Adds one durable record to the streams. Called in the order in which the records were written.
fn recover(
    streams: &mut BTreeMap<StreamId, Stream>,
    identity: &DiskIdentity,
    config: &Config,
    record: Body,
    location: Location,
) -> Result<(), String> {
    let unseen = || Stream::new(Journal::unseen(identity));
    let Some(id) = record.stream() else {
        return Err("the log contains a record that belongs only at the end of a base file".to_owned());
    };
    let stream = streams.entry(id).or_insert_with(unseen);
    if !location.is_in_base() {
        // A mark that only the base file has stood in a trimmed segment, so the disk counted from
        // the end of these on, as if the node had restarted there. A later mark replaces this.
        stream.log.on_recovered_all();
    }
    match record {
        Body::Entry(_, entry) | Body::Compressed(_, entry) => {
            stream.recover(&entry, location)?;
            if location.is_large(config.segment_bytes) {
                stream.large.note(&entry);
            }
        }
        Body::Promise(_, epoch, owner) => {
            stream.log.on_recovered_promise(epoch);
            stream.durable.on_promise(epoch, owner.clone());
            stream.owner.name = owner;
        }
        Body::Rejoined(_) => {
            if location.is_in_base() {
                stream.log.on_recovered_rejoined_before();
            } else {
                stream.log.on_recovered_rejoined();
            }
            stream.durable.is_rebuilt = true;
        }
        Body::Base(_, base) => {
            tracing::trace!(target: PATHS, path = "base-recovered");
            stream.recover_base(base, location);
        }
        Body::End(_) => {}
    }
    Ok(())
}

fn new_disk_id(env: &Env) -> DiskId {
    // The id contains the time, so that it is new even if the random numbers repeat.
    let mut random = [0; 10];
    env.rng().fill_bytes(&mut random);
    let millis = env.clock.now().latest.0 / 1_000_000;
    DiskId(uuid::Builder::from_unix_timestamp_millis(millis, &random).into_uuid())
}

/// Runs the writer and the other tasks until shutdown or failure.
async fn supervise(
    journal: Arc<Journal>,
    writer: LogWriter,
    upkeep: impl Future<Output = ()>,
    shutdown: CancellationToken,
) -> Result<(), ServiceFailure> {
    // Wait for all of them: none may run when another process may have the directory.
    let ended = async { tokio::join!(write(&journal, writer), upkeep).0 };
    tokio::pin!(ended);
    let result = tokio::select! {
        biased;
        result = &mut ended => result,
        () = shutdown.cancelled() => {
            journal.close();
            ended.await
        }
    };
    // In quarantine the writer has ended before.
    result.and(journal.failure().map_or(Ok(()), Err)).map_err(failure)
}

async fn write(journal: &Arc<Journal>, writer: LogWriter) -> Result<(), String> {
    match journal.config().writer {
        Writer::Task => writer.run_as_task().await,
        Writer::Thread => {
            let (sender, receiver) = oneshot::channel();
            let runtime = tokio::runtime::Handle::current();
            let body = move || drop(sender.send(writer.run_on_thread(&runtime)));
            std::thread::Builder::new()
                .name("journal-writer".to_owned())
                .spawn(body)
                .map_err(|error| format!("cannot start the log's writer thread: {error}"))?;
            // Ends the writer's thread if the runtime ends without a shutdown. Otherwise the thread
            // would keep the files open and the directory locked.
            let abandoned = DropGuard::new(journal, |journal| journal.close());
            // If the thread sent no result, it panicked.
            let ended = receiver
                .await
                .unwrap_or_else(|_| Err("the log's writer thread ended unexpectedly".to_owned()));
            // A quarantined node outlives its writer.
            DropGuard::dismiss(abandoned);
            if let Err(what) = &ended {
                journal.fail(what);
            }
            ended
        }
    }
}

fn failure(what: String) -> ServiceFailure {
    ServiceFailure {
        role: crate::ROLE,
        what,
    }
}
