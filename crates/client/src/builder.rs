//! Sets up a client.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use meridian_rpc::{Encryption, KvError};
use meridian_tls::{ClientFiles, ClientTls};
use meridian_types::limits;
use tokio::time::Instant;
use tonic::body::Body;
use tower::{BoxError, Service};

use crate::Client;
use crate::budget::{Random, RetryBudget, Tokens};
use crate::client::Inner;
use crate::error::Result;
use crate::login::Login;
use crate::pool::{Pool, Sessions, Targets};
use crate::resumable::Keeper;
use crate::transport::{Security, Target};

/// The default lifetime of a session. New sessions spread the load over routers that were added
/// since, and keep reconnecting an ordinary event.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// Long enough for a short burst, and short enough that a refusal still helps the caller.
const DEFAULT_PATIENCE: Duration = Duration::from_millis(500);

/// Sets up a [`Client`]. Made by [`Client::builder`].
///
/// ```no_run
/// # use std::time::Duration;
/// # use meridian_client::{Client, Error};
/// # async fn example() -> Result<(), Error> {
/// let client = Client::builder()
///     .endpoint("router-a1:7400")
///     .endpoint("router-a2:7400")
///     .far_endpoint("router-b1:7400")
///     .deadline(Duration::from_secs(5))
///     .connect()
///     .await?;
/// # Ok(()) }
/// ```
pub struct Builder {
    near: Vec<Endpoint>,
    far: Vec<Endpoint>,
    authorities: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
    login: Option<Login>,
    deadline: Duration,
    budget: RetryBudget,
    sessions: usize,
    lifetime: Duration,
    patience: Duration,
    seed: Option<u64>,
    changes_tables: bool,
    pin_holder: String,
}

/// An endpoint as the program names it. Addresses become targets when all options are known.
enum Endpoint {
    Address(String),
    Target(Target),
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            near: Vec::new(),
            far: Vec::new(),
            authorities: None,
            certificate: None,
            login: None,
            deadline: limits::DEFAULT_DEADLINE,
            budget: RetryBudget::default(),
            sessions: 1,
            lifetime: DEFAULT_LIFETIME,
            patience: DEFAULT_PATIENCE,
            seed: None,
            changes_tables: false,
            pin_holder: "a client".to_owned(),
        }
    }
}

impl Builder {
    /// Adds a router of the client's own region: `host:port` or `http://host:port`. The first one
    /// is preferred; the others are tried in turn when it fails. Routers of other regions belong in
    /// [`Self::far_endpoint`].
    #[must_use]
    pub fn endpoint(mut self, address: impl AsRef<str>) -> Self {
        self.near.push(Endpoint::Address(address.as_ref().to_owned()));
        self
    }

    /// Adds a router of another region, for failover. The client uses it only while no router of
    /// its own region answers, or while calls there fail one after another because the region is
    /// cut off. New transactions fail back to the client's region as soon as it works again.
    #[must_use]
    pub fn far_endpoint(mut self, address: impl AsRef<str>) -> Self {
        self.far.push(Endpoint::Address(address.as_ref().to_owned()));
        self
    }

    /// Adds an endpoint that is reached by any transport on which generated gRPC clients run, for
    /// example services of this process. Errors call it `name`.
    #[must_use]
    pub fn transport<T, B>(mut self, name: impl Into<String>, transport: T) -> Self
    where
        T: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        T::Future: Send + 'static,
        T::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        self.near
            .push(Endpoint::Target(Target::new(name.into(), transport)));
        self
    }

    /// Like [`Self::transport`], for a router of another region: see [`Self::far_endpoint`].
    #[must_use]
    pub fn far_transport<T, B>(mut self, name: impl Into<String>, transport: T) -> Self
    where
        T: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        T::Future: Send + 'static,
        T::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        self.far
            .push(Endpoint::Target(Target::new(name.into(), transport)));
        self
    }

    /// Uses TLS, and trusts the certificate authorities (CAs) in this file. Certificate files are
    /// reloaded when they change.
    #[must_use]
    pub fn tls(mut self, authorities: impl Into<PathBuf>) -> Self {
        self.authorities = Some(authorities.into());
        self
    }

    /// Presents this client certificate, whose common name is the user. `key` is the file with its
    /// private key. Needs [`Self::tls`].
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some((certificate.into(), key.into()));
        self
    }

    /// Logs in with a password. Needs [`Self::tls`].
    #[must_use]
    pub fn login(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Login::new(user.into(), password.into()));
        self
    }

    fn security(&mut self) -> Result<Security, KvError> {
        let (certificate, login) = (self.certificate.take(), self.login.take());
        let Some(authorities) = self.authorities.take() else {
            if certificate.is_some() || login.is_some() {
                return Err(KvError::invalid(
                    "a certificate or password is sent only over TLS: name the certificate of the cluster's authority, too",
                ));
            }
            return Ok(Security::default());
        };
        let files = ClientFiles {
            authorities,
            certificate,
        };
        let tls = ClientTls::new(files).map_err(|error| KvError::invalid(error.to_string()))?;
        Ok(Security {
            encryption: Some(Encryption::Client(Arc::new(tls))),
            login: login.map(Arc::new),
        })
    }

    /// The timeout of a call; for [`Client::transact`] with all its retries. 10 seconds by
    /// default, at most 60 seconds.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline.min(limits::MAX_DEADLINE);
        self
    }

    /// Limits the retries of all calls together.
    #[must_use]
    pub fn retry_budget(mut self, budget: RetryBudget) -> Self {
        self.budget = budget;
        self
    }

    /// How many sessions to keep open; 1 by default. One session carries hundreds of transactions
    /// at a time.
    #[must_use]
    pub fn sessions(mut self, sessions: usize) -> Self {
        self.sessions = sessions.max(1);
        self
    }

    /// How long a session is used for new transactions; 10 minutes by default. Open transactions
    /// keep theirs until they end.
    #[must_use]
    pub fn session_lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = lifetime;
        self
    }

    /// The queue timeout: how long a new transaction may wait in the client while the servers are
    /// busy with others of this client; half a second by default. A server works on 256 operations
    /// of a session at a time, unless it is configured otherwise.
    ///
    /// After that the call ends with [`Error::Refused`](crate::Error::Refused), and nothing was
    /// applied. Time in which a server does not answer at all does not count: the deadline limits
    /// that. With a queue timeout as long as the deadline nothing is refused early.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Seeds the random numbers for jitter and transaction ids. Only for tests and simulations: two
    /// clients with the same seed create the same ids.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Lets transactions change the tables of SQL, whose keys other clients can only read. For
    /// programs that run the SQL engine themselves. The user must be an administrator.
    #[must_use]
    pub fn changes_tables(mut self) -> Self {
        self.changes_tables = true;
        self
    }

    /// Sets how the cluster's status names this client while it pins a snapshot. Cut to 100 bytes.
    #[must_use]
    pub fn pin_holder(mut self, name: impl Into<String>) -> Self {
        self.pin_holder = name.into();
        while self.pin_holder.len() > limits::MAX_PIN_HOLDER_BYTES {
            self.pin_holder.pop();
        }
        self
    }

    /// Starts connecting and returns immediately. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if there is no endpoint, an address is malformed, or a certificate
    /// cannot be used.
    pub fn connect_lazy(mut self) -> Result<Client> {
        let security = self.security()?;
        let target = |endpoint| match endpoint {
            Endpoint::Address(address) => Target::tcp(&address, &security),
            Endpoint::Target(target) => Ok(target),
        };
        let mut near = self.near.into_iter().map(target).collect::<Result<Vec<_>, _>>()?;
        let mut far = self.far.into_iter().map(target).collect::<Result<Vec<_>, _>>()?;
        if near.is_empty() {
            // All are equally far away.
            near = std::mem::take(&mut far);
        }
        if near.is_empty() {
            return Err(KvError::invalid("a client needs at least one endpoint").into());
        }
        let targets = Targets { near, far };
        let random = Random::new(self.seed);
        let sessions = Sessions {
            count: self.sessions,
            lifetime: self.lifetime,
            patience: self.patience,
        };
        Ok(Client {
            inner: Arc::new(Inner {
                pool: Pool::start(targets, sessions, &random),
                random,
                tokens: Tokens::new(self.budget),
                deadline: self.deadline,
                changes_tables: self.changes_tables,
                keeper: Keeper::new(self.pin_holder),
                watches: Default::default(),
            }),
        })
    }

    /// Connects. Returns when a session is open or every endpoint has failed once.
    ///
    /// # Errors
    /// [`KvError::Unavailable`] if no endpoint can be reached, [`KvError::Invalid`] as for
    /// [`Self::connect_lazy`].
    pub async fn connect(self) -> Result<Client> {
        let client = self.connect_lazy()?;
        let deadline = Instant::now() + client.inner.deadline;
        client.inner.pool.connected(deadline).await?;
        Ok(client)
    }
}
