//! Opens an archive, and reads, writes and lists its files.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use meridian_types::{ClusterId, Timestamp};
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::contents::Contents;
use crate::envelope::{SecretKey, Unreadable, seal, unseal};
use crate::error::{Error, Result};
use crate::name::{FileName, Kind, LEVELS, PARTS};
use crate::objects::{Objects, RealObjects};

/// The file that makes a place an archive. It is written once, and is not encrypted.
pub(crate) const IDENTITY: &str = "ARCHIVE";
/// How many requests to the store one operation makes concurrently.
pub(crate) const CONCURRENCY: usize = 8;
/// How often a reader lists the files before it believes that one is missing.
pub(crate) const LISTINGS: usize = 3;

#[derive(Message)]
struct Identity {
    #[prost(bytes = "bytes", tag = "1")]
    cluster: Bytes,
    /// The first file of transactions begins here.
    #[prost(fixed64, tag = "2")]
    began: u64,
    /// An empty file, sealed with the key, by which a wrong key is told from damage.
    #[prost(bytes = "bytes", optional, tag = "3")]
    key_proof: Option<Bytes>,
}

/// Where an archive is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The file with its key, if it is encrypted.
    pub key_file: Option<PathBuf>,
}

impl Location {
    /// An archive that is not encrypted.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            key_file: None,
        }
    }

    /// Opens the archive, which must exist.
    pub async fn open(&self) -> Result<Archive> {
        Archive::open(Arc::new(RealObjects::open(&self.url, false)?), self.key()?).await
    }

    pub(crate) fn key(&self) -> Result<Option<SecretKey>> {
        self.key_file.as_deref().map(SecretKey::read).transpose()
    }
}

/// An open archive. Cheap to clone.
#[derive(Clone)]
pub struct Archive {
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) key: Option<SecretKey>,
    cluster: ClusterId,
    began: Timestamp,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.objects.describe(""))
    }
}

impl Archive {
    /// Opens the archive in these files.
    pub async fn open(objects: Arc<dyn Objects>, key: Option<SecretKey>) -> Result<Self> {
        let invalid = |what: &str| Err(Error::Invalid(format!("{} {what}", objects.describe(""))));
        let Some(file) = objects.get(IDENTITY).await? else {
            return invalid(
                "holds no archive, since the file ARCHIVE is missing: check the address, and that the disk is mounted",
            );
        };
        let identity: Identity =
            decode(IDENTITY, None, &file).map_err(|why| why.of(objects.describe(IDENTITY)))?;
        match (&identity.key_proof, &key) {
            (Some(_), None) => invalid("is encrypted: name the file with its key (--key-file)"),
            (None, Some(_)) => {
                invalid("is not encrypted: omit the key, or begin an encrypted archive at another place")
            }
            (Some(proof), Some(key)) if unseal(IDENTITY, Some(key), proof).is_err() => {
                invalid("was encrypted with another key: name the file with the key that it was begun with")
            }
            _ => Ok(Self {
                cluster: ClusterId::from_slice(&identity.cluster).unwrap_or_default(),
                began: Timestamp(identity.began),
                objects,
                key,
            }),
        }
    }

    /// Begins an archive at `now`, unless there is one.
    pub(crate) async fn create(
        objects: &dyn Objects,
        key: Option<&SecretKey>,
        cluster: ClusterId,
        now: Timestamp,
    ) -> Result<()> {
        // Listed first: another archiver writes these only after the identity.
        let has_files = !objects.list(&Kind::Recent.to_string(), "").await?.is_empty();
        if has_files || objects.get(IDENTITY).await?.is_some() {
            return Ok(());
        }
        let identity = Identity {
            cluster: cluster.to_bytes(),
            began: now.0,
            key_proof: key.map(|key| seal(IDENTITY, Some(key), &[])).transpose()?,
        };
        objects
            .put_if_absent(IDENTITY, seal(IDENTITY, None, &identity.encode_to_vec())?)
            .await
    }

    /// The cluster whose data it holds.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Fails if the place no longer holds this archive, or if this key does not open it.
    pub(crate) async fn check_identity(&self, key: Option<SecretKey>) -> Result<()> {
        let found = Self::open(self.objects.clone(), key).await?;
        match (found.cluster, found.began) == (self.cluster, self.began) {
            true => Ok(()),
            false => Err(Error::Invalid(format!("{self:?} holds another archive now"))),
        }
    }

    /// When it was begun.
    pub fn began(&self) -> Timestamp {
        self.began
    }

    fn label(&self, path: &str) -> String {
        format!("{}/{path}", self.cluster)
    }

    pub(crate) fn seal(&self, path: &str, content: &impl Message) -> Result<Bytes> {
        seal(&self.label(path), self.key.as_ref(), &content.encode_to_vec())
    }

    pub(crate) async fn write(&self, name: &FileName, content: &impl Message) -> Result<()> {
        let path = name.to_string();
        self.objects.put(&path, self.seal(&path, content)?).await
    }

    pub(crate) async fn read<M: Message + Default>(&self, path: &str) -> Result<M> {
        let file = || self.objects.describe(path);
        let bytes = self
            .objects
            .get(path)
            .await?
            .ok_or_else(|| Error::Missing { file: file() })?;
        decode(&self.label(path), self.key.as_ref(), &bytes).map_err(|why| why.of(file()))
    }

    pub(crate) async fn delete(&self, paths: Vec<String>) -> Result<()> {
        for paths in paths.chunks(CONCURRENCY) {
            try_join_all(paths.iter().map(|path| self.objects.delete(path))).await?;
        }
        Ok(())
    }

    /// The files of these kinds that end at `since` or later. The kinds are listed in turn.
    pub(crate) async fn list(&self, kinds: &[Kind], since: Timestamp) -> Result<Contents> {
        let mut files = Vec::new();
        for kind in kinds {
            let listed = self
                .objects
                .list(&kind.to_string(), &format!("{:020}", since.0))
                .await?;
            files.extend(
                listed
                    .iter()
                    .filter_map(|file| FileName::parse(*kind, &file.path)),
            );
        }
        Ok(Contents::new(files))
    }

    /// All files that end at `since` or later.
    pub async fn contents(&self, since: Timestamp) -> Result<Contents> {
        self.list(&all_kinds(), since).await
    }

    /// All transactions up to this moment were archived.
    pub async fn head(&self) -> Result<Timestamp> {
        for kind in [Kind::Recent, Kind::Log] {
            if let Some(head) = self.list(&[kind], Timestamp::ZERO).await?.head() {
                return Ok(head);
            }
        }
        // An empty place may be the mount point of a disk that is missing.
        Ok(Self::open(self.objects.clone(), self.key.clone()).await?.began)
    }

    /// The number of all files, and their size in bytes.
    pub async fn size(&self) -> Result<(u64, u64)> {
        let (mut files, mut bytes) = (0, 0);
        for dir in all_kinds().iter().map(Kind::to_string).chain([PARTS.to_owned()]) {
            let listed = self.objects.list(&dir, "").await?;
            files += listed.len() as u64;
            bytes += listed.iter().map(|file| file.bytes).sum::<u64>();
        }
        Ok((files, bytes))
    }
}

/// In an order in which a listing misses nothing while an archiver works: a checkpoint is written
/// after its transactions, and a recent file is deleted after its log is written.
fn all_kinds() -> Vec<Kind> {
    let first = [Kind::Checkpoint, Kind::Recent, Kind::Log];
    first
        .into_iter()
        .chain((0..LEVELS).map(Kind::Delta))
        .chain([Kind::Pin])
        .collect()
}

fn decode<M: Message + Default>(label: &str, key: Option<&SecretKey>, file: &[u8]) -> Result<M, Unreadable> {
    M::decode(unseal(label, key, file)?).map_err(|_| Unreadable::Damaged("its content cannot be decoded"))
}
