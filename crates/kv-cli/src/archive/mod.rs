//! `archive` and `fork`: start and stop the archive, inspect it, and restore from it.

mod args;
mod beside;
mod check;
mod control;
mod inspect;
mod parquet;
mod restore;
mod tables;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use meridian::archive::{self, Archive, Location, View, objects};
use meridian_client::{Client, KeyRange};
use meridian_types::LEASES_PREFIX;

use args::Source;
pub use args::{ArchiveAction, Fork};
pub(crate) use restore::fork;

use crate::args::Global;
use crate::failure::{Code, Failure};

/// Runs a subcommand of `archive`.
pub(crate) async fn run(action: ArchiveAction, global: &Global) -> Result<(), Failure> {
    let cluster = &Running::new(global);
    let printer = &mut crate::printer(global);
    match action {
        ArchiveAction::Start(args) => control::start(cluster.client().await?, args).await,
        ArchiveAction::Stop => control::stop(cluster.client().await?).await,
        ArchiveAction::List(source) => inspect::list(&cluster.open(&source).await?, printer).await,
        ArchiveAction::Verify(source) => inspect::verify(&cluster.open(&source).await?, printer).await,
        ArchiveAction::AcceptGaps(source) => {
            inspect::accept_gaps(&cluster.open(&source).await?, printer).await
        }
        ArchiveAction::Restore(args) => restore::restore(cluster, &args).await,
        ArchiveAction::Check(args) => check::check(cluster, &args, printer).await,
        ArchiveAction::Export(args) => parquet::export(&cluster.open(&args.source).await?, &args).await,
        ArchiveAction::Unpin { fork, source } => match cluster.open(&source).await?.unpin(&fork).await? {
            true => Ok(()),
            false => Err(Failure::failed(format!("no fork {fork:?} has pinned files"))
                .advise("`kv-cli archive list` shows the forks")),
        },
    }
}

/// The running cluster. It is connected only when needed, because after a disaster there is none.
struct Running<'a> {
    global: &'a Global,
    client: tokio::sync::OnceCell<Client>,
}

impl<'a> Running<'a> {
    fn new(global: &'a Global) -> Self {
        Self {
            global,
            client: tokio::sync::OnceCell::new(),
        }
    }

    async fn client(&self) -> Result<&Client, Failure> {
        let connect = async || {
            let mut global = self.global.clone();
            let credentials = global.complete()?;
            crate::connect(Client::builder(), &global, &credentials).await
        };
        self.client.get_or_try_init(connect).await
    }

    /// The archive that the options name, or else the cluster's. Its paths are absolute.
    async fn locate(&self, source: &Source) -> Result<Location, Failure> {
        let asked = async { control::settings(self.client().await?).await };
        let mut location = match &source.archive {
            Some(url) => Location::new(objects::resolve(url, Path::new(""))),
            None => {
                let settings = asked
                    .await
                    .map_err(|failure| failure.advise("or name an archive with --archive URL"))?;
                settings.location()
            }
        };
        location.key_file = source
            .key_file
            .as_ref()
            .map(std::path::absolute)
            .transpose()?
            .or(location.key_file);
        Ok(location)
    }

    async fn open(&self, source: &Source) -> Result<Archive, Failure> {
        Ok(self.locate(source).await?.open().await?)
    }
}

fn with_prefix(prefix: &OsStr) -> KeyRange {
    KeyRange::prefix(prefix.as_bytes().into())
}

/// The keys of the range that clients can read and write. The rest holds users and leases.
fn public(range: &KeyRange) -> Option<KeyRange> {
    range.intersection(&KeyRange::new(
        Default::default(),
        meridian_access::catalogue::RESERVED.into(),
    ))
}

/// Warns that a partial restore leaves out leases and times to live, if the archive has any.
async fn warn_of_expiries(view: &View) -> Result<(), Failure> {
    let mut records = view.scan(KeyRange::prefix(LEASES_PREFIX.into()));
    if records.next().await?.is_some() {
        crate::shell::remark(
            "leases and times to live come only with a complete restore: the restored keys never expire",
        );
    }
    Ok(())
}

impl From<archive::Error> for Failure {
    fn from(error: archive::Error) -> Self {
        match error {
            archive::Error::Unavailable(what) => Self::new(Code::Unavailable, what),
            other => Failure::failed(other),
        }
    }
}
