//! Starts and stops the archive on request.
//!
//! Every archiver keeps the settings in a file, and takes over later ones from the others. They are
//! not kept under a key, where the mistake that the archive guards against could delete them.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use meridian_files::read_exact_at;
use meridian_rpc::disk_stall::blocking;
use meridian_rpc::internal::archiver_client::ArchiverClient;
use meridian_rpc::internal::archiver_server;
use meridian_rpc::timeout::answer_within;
use meridian_rpc::v1::archive_server::{Archive, ArchiveServer};
use meridian_rpc::v1::{ArchiveSettings, ArchiveState, GetArchiveRequest, SetArchiveRequest};
use meridian_rpc::{KvError, Network};
use meridian_types::{NodeName, Timestamp};
use prost::Message;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{Archiver, Config, REPORT_INTERVAL};
use crate::envelope::{seal, unseal};
use crate::error::Error;
use crate::name::Kind;

const MAX_SETTINGS_BYTES: usize = 16 << 10;
/// Shorter than the usual deadline of a client, so that the client learns the cause.
const OPEN_TIMEOUT: Duration = Duration::from_secs(6);

type Answer = Result<Response<ArchiveState>, Status>;

/// Named after the cluster, so that a copy with a new identity begins without an archive.
fn file_name(config: &Config) -> String {
    format!("settings-{}", config.cluster)
}

/// The settings with which the archiver starts.
pub(super) fn load(config: &Config) -> Result<ArchiveState, String> {
    if let Some(settings) = config.configured.clone() {
        // Never later than those of other archivers, which therefore do not store them.
        return Ok(ArchiveState {
            settings: Some(settings.into()),
            changed: 0,
        });
    }
    let name = file_name(config);
    let read = || {
        let file = config.files.open(&name)?;
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let content = unseal(
            &name,
            None,
            &read_exact_at(&*file, 0, length.min(2 * MAX_SETTINGS_BYTES))?,
        )
        .ok();
        let state = content.and_then(|content| ArchiveState::decode(content).ok());
        state.ok_or_else(|| io::Error::other("it is damaged"))
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ArchiveState::default()),
        loaded => loaded.map_err(|error| {
            format!(
                "{} cannot be read: {error}. Delete it, start the node, and run \
                 `kv-cli archive start` again",
                config.files.describe(&name)
            )
        }),
    }
}

fn store(config: &Config, state: &ArchiveState) -> io::Result<()> {
    const NEXT: &str = "next";
    if state.encoded_len() > MAX_SETTINGS_BYTES {
        return Err(io::Error::other(format!(
            "they have more than {MAX_SETTINGS_BYTES} bytes"
        )));
    }
    let (files, name) = (&config.files, file_name(config));
    let file = files.open(NEXT).or_else(|_| files.create(NEXT))?;
    file.set_len(0)?;
    file.write_all_at(
        0,
        &[seal(&name, None, &state.encode_to_vec()).map_err(io::Error::other)?],
    )?;
    file.sync_data()?;
    files.rename(NEXT, &name)?;
    files.sync_dir()
}

/// Offers settings to archivers. Returns those that answer, each with the settings that it has.
async fn exchange<'a>(
    network: &Network,
    archivers: &'a [NodeName],
    offer: &ArchiveState,
) -> Vec<(&'a NodeName, ArchiveState)> {
    let answers = archivers.iter().map(|node| async move {
        let mut client = ArchiverClient::new(network.transport(node));
        let answer = answer_within(REPORT_INTERVAL, node, client.exchange(offer.clone())).await?;
        Some((node, answer))
    });
    join_all(answers).await.into_iter().flatten().collect()
}

impl Archiver {
    /// Puts settings in force, durably, if they are later than the present ones.
    async fn adopt(&self, offered: ArchiveState) -> Result<(), KvError> {
        let _turn = self.adopting.lock().await;
        if offered.changed <= self.state.borrow().changed || self.config.configured.is_some() {
            return Ok(());
        }
        blocking(|| store(&self.config, &offered)).map_err(|error| {
            KvError::invalid(format!(
                "{} cannot store the settings of the archive: {error}",
                self.env.node
            ))
        })?;
        self.state.send_replace(offered);
        // The reports to the journal nodes rest while there is no archive.
        self.env.network.activity().note();
        Ok(())
    }

    /// Opens or creates the archive of a request.
    async fn admit(&self, settings: ArchiveSettings) -> Result<(), Error> {
        let has_retention = settings.keep_ms > 0;
        let archive = self.open(&settings.into(), true).await?;
        if has_retention
            || archive
                .list(&[Kind::Checkpoint], Timestamp::ZERO)
                .await?
                .files()
                .is_empty()
        {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "{archive:?} holds data already, of which the default retention might delete some: name --keep, and \
             --keep-daily, --keep-weekly and --keep-monthly if it has such copies"
        )))
    }

    pub(super) async fn exchange_settings(&self) {
        let own = self.state.borrow().clone();
        // An archiver that knows of no command has nothing to tell. The others call it.
        if own.changed == 0 {
            return;
        }
        let mut others = self.env.network.archivers(&self.config.archivers);
        others.retain(|node| *node != self.env.node);
        for (_, state) in exchange(&self.env.network, &others, &own).await {
            if let Err(error) = self.adopt(state).await {
                tracing::warn!(%error, "later settings of the archive are ignored");
            }
        }
    }
}

#[tonic::async_trait]
impl archiver_server::Archiver for Archiver {
    async fn set(&self, request: Request<SetArchiveRequest>) -> Answer {
        let refuse = |why: &str| Status::from(KvError::invalid(format!("{}: {why}", self.env.node)));
        if self.config.configured.is_some() {
            return Err(refuse(
                "the configuration file names the archive: change it there, and restart the archivers",
            ));
        }
        let settings = request.into_inner().settings;
        if let Some(settings) = settings.clone() {
            let opened = timeout(OPEN_TIMEOUT, self.admit(settings)).await;
            let opened = opened
                .map_err(|_| refuse("the archive does not answer: check its address and the network"))?;
            opened.map_err(|error| refuse(&error.to_string()))?;
        }
        let changed = self
            .state
            .borrow()
            .changed
            .saturating_add(1)
            .max(self.env.clock.now().latest.0);
        self.adopt(ArchiveState { settings, changed }).await?;
        self.exchange_settings().await;
        Ok(Response::new(self.state.borrow().clone()))
    }

    async fn exchange(&self, request: Request<ArchiveState>) -> Answer {
        self.adopt(request.into_inner()).await?;
        Ok(Response::new(self.state.borrow().clone()))
    }
}

/// The service of a router, which passes the requests of clients on to these archivers.
pub fn public_service(network: Network, archivers: Vec<NodeName>) -> ArchiveServer<impl Archive> {
    ArchiveServer::new(Relay { network, archivers })
}

struct Relay {
    network: Network,
    archivers: Vec<NodeName>,
}

impl Relay {
    /// The archiver with the latest settings.
    async fn latest(&self) -> Result<(NodeName, ArchiveState), KvError> {
        let archivers = self.network.archivers(&self.archivers);
        let answers = exchange(&self.network, &archivers, &ArchiveState::default()).await;
        let latest = answers
            .into_iter()
            .max_by_key(|(_, state)| (state.changed, state.settings.is_some()));
        latest.map(|(node, state)| (node.clone(), state)).ok_or_else(|| {
            let names: Vec<&str> = archivers.iter().map(|node| node.0.as_str()).collect();
            KvError::unavailable(format!(
                "no archiver answers: start or upgrade one of {}",
                names.join(", ")
            ))
        })
    }
}

#[tonic::async_trait]
impl Archive for Relay {
    async fn get_archive(&self, _: Request<GetArchiveRequest>) -> Answer {
        Ok(Response::new(self.latest().await?.1))
    }

    async fn set_archive(&self, request: Request<SetArchiveRequest>) -> Answer {
        let mut archiver = ArchiverClient::new(self.network.transport(&self.latest().await?.0));
        Ok(Response::new(
            archiver.set(request.into_inner()).await?.into_inner(),
        ))
    }
}
