//! Files in a directory or in an S3-compatible store.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use super::address::{Address, Bucket, is_endpoint};
use super::idle_timeout::IdleTimeout;
use super::{Listed, Objects};
use crate::envelope::MAX_FILE_BYTES;
use crate::error::{Error, Result};

/// A request is retried only briefly, so that the archiver's status names the cause soon.
const RETRIES: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a request may make no progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct RealObjects {
    store: Box<dyn ObjectStore>,
    /// The address without its options.
    root: String,
}

impl RealObjects {
    /// Sends no request yet. `may_create`: whether a missing directory is created.
    pub fn open(url: &str, may_create: bool) -> Result<Self> {
        let (root, store) = match Address::parse(url).map_err(Error::Invalid)? {
            Address::Directory(dir) => (dir.display().to_string(), directory(&dir, may_create)),
            Address::Bucket(named) => (format!("s3://{}/{}", named.name, named.prefix), bucket(named)),
        };
        let root = root.trim_end_matches('/').to_owned();
        let store =
            store.map_err(|why| Error::Invalid(format!("the archive {root} cannot be opened: {why}")))?;
        Ok(Self { store, root })
    }

    fn failed(&self, verb: &str, path: &str, error: &object_store::Error) -> Error {
        let mut what = format!("cannot {verb} {}: {error}", self.describe(path));
        // The message omits its root cause, such as a refused connection.
        let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
        if let Some(cause) = causes
            .last()
            .map(ToString::to_string)
            .filter(|cause| !what.contains(cause))
        {
            what = format!("{what}: {cause}");
        }
        Error::Unavailable(what.replace('\n', " "))
    }
}

type Opened = Result<Box<dyn ObjectStore>, Box<dyn std::error::Error>>;

fn directory(dir: &std::path::Path, may_create: bool) -> Opened {
    if may_create {
        meridian_files::create_private_dir(dir)?;
    }
    // The library syncs nothing by default.
    let store = LocalFileSystem::new_with_prefix(dir.canonicalize()?)?.with_fsync(true);
    Ok(Box::new(store.with_automatic_cleanup(true)))
}

fn bucket(bucket: Bucket) -> Opened {
    // Fails if the program has chosen a provider already, which is as good.
    let _ = (*meridian_tls::provider()).clone().install_default();
    let retry = RetryConfig {
        max_retries: RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket.name)
        .with_retry(retry);
    // With these variables, the user has chosen the library's own limits.
    if ["AWS_TIMEOUT", "AWS_READ_TIMEOUT"]
        .iter()
        .all(|name| std::env::var_os(name).is_none())
    {
        builder = builder.with_http_connector(IdleTimeout(IDLE_TIMEOUT));
    }
    for (setting, value) in [
        (Setting::S3Endpoint, bucket.endpoint),
        (Setting::Region, bucket.region),
    ] {
        if let Some(value) = value {
            builder = builder.with_config(setting, value);
        }
    }
    let has = |settings: &[Setting]| {
        settings
            .iter()
            .all(|setting| builder.get_config_value(setting).is_some())
    };
    let has_credentials = has(&[Setting::AccessKeyId])
        || has(&[Setting::WebIdentityTokenFile, Setting::RoleArn])
        || has(&[Setting::ContainerCredentialsRelativeUri])
        || has(&[
            Setting::ContainerCredentialsFullUri,
            Setting::ContainerAuthorizationTokenFile,
        ]);
    // Otherwise the library asks the metadata service of EC2, and elsewhere waits for it in vain.
    if !has_credentials && !bucket.uses_instance_role {
        return Err(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for this process, or add \
                    ?credentials=instance to use the role of an EC2 machine"
                .into(),
        );
    }
    let endpoints = [Setting::S3Endpoint, Setting::Endpoint];
    match endpoints
        .iter()
        .find_map(|setting| builder.get_config_value(setting))
    {
        Some(url) if !is_endpoint(&url) => {
            return Err(format!("the endpoint {url:?} is not like https://HOST:PORT").into());
        }
        // A machine without certificates of authorities can still use plain HTTP.
        Some(url) if url.starts_with("http://") => {
            let no_certificates = Setting::Client(ClientConfigKey::NoSystemCertificates);
            builder = builder.with_allow_http(true).with_config(no_certificates, "true");
        }
        _ => {}
    }
    Ok(Box::new(PrefixStore::new(
        builder.build()?,
        Path::parse(bucket.prefix)?,
    )))
}

#[tonic::async_trait]
impl Objects for RealObjects {
    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        let written = self.store.put(&path.into(), content.into()).await;
        written
            .map(drop)
            .map_err(|error| self.failed("write", path, &error))
    }

    async fn put_if_absent(&self, path: &str, content: Bytes) -> Result<()> {
        match self
            .store
            .put_opts(&path.into(), content.into(), PutMode::Create.into())
            .await
        {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(self.failed("write", path, &error)),
        }
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let failed = |error| self.failed("read", path, &error);
        match self.store.get(&path.into()).await {
            Ok(found) if found.meta.size > MAX_FILE_BYTES as u64 => Err(Error::Damaged {
                file: self.describe(path),
                what: "it is larger than any file of an archive".to_owned(),
            }),
            Ok(found) => found.bytes().await.map(Some).map_err(failed),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    async fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>> {
        let files = match after {
            "" => self.store.list(Some(&dir.into())),
            _ => self
                .store
                .list_with_offset(Some(&dir.into()), &format!("{dir}/{after}").into()),
        };
        let listed = |file: ObjectMeta| Listed {
            path: file.location.into(),
            bytes: file.size,
        };
        let all = files.map_ok(listed).try_collect().await;
        all.map_err(|error| self.failed("list", dir, &error))
    }

    async fn directories(&self, dir: &str) -> Result<Vec<String>> {
        let found = self.store.list_with_delimiter(Some(&dir.into())).await;
        let found = found.map_err(|error| self.failed("list", dir, &error))?;
        let names = found.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    async fn delete(&self, path: &str) -> Result<()> {
        match self.store.delete(&path.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("delete", path, &error)),
        }
    }

    fn describe(&self, path: &str) -> String {
        format!("{}/{path}", self.root)
    }
}
