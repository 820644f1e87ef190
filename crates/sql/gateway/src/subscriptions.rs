//! Runs the workers of subscriptions, and encrypts their passwords.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_postgres::client::Connection;
use meridian_postgres::scheduler::Scheduler;
use meridian_sql::conninfo::Conninfo;
use meridian_sql::engine::{DueSubscription, Engines};
use meridian_sql::error::state;
use meridian_sql::jobs::Kind;
use meridian_sql::publisher::{Publisher, Subscriber};
use meridian_sql::{Oid, SqlError, SqlResult};
use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::task::JoinSet;
use tracing::Instrument;

/// The pause after an error, or after the end of a worker.
const PAUSE: Duration = Duration::from_secs(1);
const MIN_KEY_BYTES: usize = 32;

/// Starts workers for ever. They end when this is dropped.
pub(crate) async fn supervise(engines: &Engines, scheduler: &Arc<Scheduler>) {
    let job = engines.jobs().of_node(Kind::Subscriptions);
    // Dropping a set cancels its worker.
    let workers = Mutex::new(BTreeMap::<Oid, JoinSet<()>>::new());
    let start_workers = || {
        async {
            let due = engines.due_subscriptions().await;
            let mut workers = workers.lock();
            workers.retain(|_, worker| worker.try_join_next().is_none());
            for DueSubscription { oid, name, work } in due.inspect_err(|_| job.run_within(PAUSE))? {
                workers.entry(oid).or_insert_with(|| {
                    let worker = engines.jobs().add(Kind::SubscriptionWorker, Some(&name));
                    let (scheduler, job) = (scheduler.clone(), job.clone());
                    let work = async move { scheduler.spawn(work.in_current_span().boxed()).await };
                    JoinSet::from_iter([async move {
                        worker.run(work.boxed()).await;
                        job.run_within(PAUSE);
                    }])
                });
            }
            Ok(())
        }
        .boxed()
    };
    job.run_within(Duration::ZERO);
    job.repeat(job.kind.interval(), engines.jobs().commits(), &start_workers)
        .await;
}

/// This process as a subscriber.
#[derive(Debug)]
pub(crate) struct Node {
    cluster: String,
    key_file: Option<PathBuf>,
}

impl Node {
    pub(crate) fn new(cluster: String, key_file: Option<PathBuf>) -> Self {
        Self { cluster, key_file }
    }

    /// The key from the file, which is read each time.
    fn key(&self) -> SqlResult<LessSafeKey> {
        let Some(file) = &self.key_file else {
            return Err(other_key());
        };
        let unusable = |why: String| {
            SqlError::new(state::IO_ERROR, format!("the key file {} {why}", file.display()))
                .hint("`openssl rand -hex 32` prints a key. All SQL nodes need the same.")
        };
        let text =
            std::fs::read_to_string(file).map_err(|error| unusable(format!("cannot be read: {error}")))?;
        if text.trim().len() < MIN_KEY_BYTES {
            return Err(unusable(format!("has fewer than {MIN_KEY_BYTES} characters")));
        }
        let secret = Salt::new(HKDF_SHA256, b"subscription password").extract(text.trim().as_bytes());
        let key = secret.expand(&[], &AES_256_GCM).map(UnboundKey::from);
        key.map(LessSafeKey::new)
            .map_err(|_| SqlError::internal("no key can be derived"))
    }
}

fn other_key() -> SqlError {
    let what = "this node lacks the key with which the subscription's password was encrypted";
    SqlError::new(state::SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION, what)
        .hint("Give all SQL nodes the same subscription_key_file, or use ALTER SUBSCRIPTION … CONNECTION.")
}

impl Subscriber for Node {
    fn cluster(&self) -> &str {
        &self.cluster
    }

    fn connect<'a>(
        &'a self,
        to: &'a Conninfo,
        parameters: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, SqlResult<Box<dyn Publisher>>> {
        Box::pin(async move {
            let connection: Box<dyn Publisher> = Box::new(Connection::open(to, parameters).await?);
            Ok(connection)
        })
    }

    fn has_secret_key(&self) -> bool {
        self.key_file.is_some()
    }

    /// Base64 of a random nonce, and of the password under AES-256-GCM.
    fn encrypt(&self, password: &str) -> SqlResult<String> {
        let key = self.key()?;
        let (mut nonce, mut body) = ([0; NONCE_LEN], password.as_bytes().to_vec());
        SystemRandom::new()
            .fill(&mut nonce)
            .and_then(|()| {
                key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body)
            })
            .map_err(|_| SqlError::internal("the password cannot be encrypted"))?;
        Ok(STANDARD.encode([&nonce[..], &body[..]].concat()))
    }

    fn decrypt(&self, stored: &str) -> SqlResult<String> {
        let stored = STANDARD.decode(stored).unwrap_or_default();
        let (nonce, body) = stored.split_first_chunk::<NONCE_LEN>().ok_or_else(other_key)?;
        let (key, mut body) = (self.key()?, body.to_vec());
        let opened = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut body);
        let password = opened.map_err(|_| other_key())?;
        Ok(String::from_utf8_lossy(password).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_needs_the_key_under_which_it_was_stored() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        let keyed = Node::new("a".to_owned(), Some(file.clone()));
        assert_eq!(keyed.encrypt("secret").unwrap_err().code, state::IO_ERROR);
        std::fs::write(&file, format!("{}\n", "7".repeat(64))).unwrap();
        let stored = keyed.encrypt("secret").unwrap();
        assert_ne!(stored, keyed.encrypt("secret").unwrap());
        assert_eq!(
            Node::new("b".to_owned(), Some(file)).decrypt(&stored).unwrap(),
            "secret"
        );
        assert!(Node::new("a".to_owned(), None).decrypt(&stored).is_err());
        // The first format.
        assert_eq!(
            keyed
                .decrypt("AAECAwQFBgcICQoLcHHTb8jxXPBNKP4G1mIcmokrOi9NwA==")
                .unwrap(),
            "secret"
        );
    }
}
