//! The calls of the pages. Each is `POST /api/NAME`, with JSON in both directions.
//!
//! | call | takes | answers |
//! |---|---|---|
//! | `hello` | | whether the cluster has users and faults; its regions with SQL |
//! | `login` | `user`, `password` | the bearer token that all calls below need |
//! | `logout`, `me` | | `me`: the user, and what it may do |
//! | `overview` | | the document of `meridian_health` |
//! | `query` | `sql`, `params`, `database` | the rows of one statement of a panel |
//! | `sql/open` | `database`, `region` | a `session` for the SQL box |
//! | `sql/run` | `session`, `sql` | results, notices, the error, the hops of the commit |
//! | `sql/cancel`, `sql/close` | `session` | |
//! | `faults` | `action`, `target` | the state of nodes and links |

use std::sync::Arc;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use meridian_access::{ADMINISTRATOR, Access, LoggedIn};
use meridian_tls::Peer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Config;
use crate::failure::{Failure, Kind};
use crate::faults::{Fault, Injector};
use crate::guard::single;
use crate::limits::{Requests, Slot};
use crate::logins::{Login, Logins};
use crate::overview::Overview;
use crate::server::Visitor;
use crate::sql::{Servers, check_name};

/// The size limits for the body of a call with statements, and of any other.
const SQL_BYTES: usize = 1 << 20;
const BODY_BYTES: usize = 8 << 10;
/// How the audit log tells these logins from others.
const PURPOSE: &str = "for the console";

/// A call that may be served.
pub(crate) enum Call {
    Hello,
    LogIn,
    Of(Arc<Login>, Action, Option<Slot>),
}

/// A call that needs a login.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    LogOut,
    Me,
    Overview,
    Query,
    Open,
    Run,
    Cancel,
    Close,
    Faults,
}

impl Call {
    /// How long its body may be.
    pub(crate) fn body_bytes(&self) -> usize {
        match self {
            Self::Of(_, Action::Query | Action::Run, _) => SQL_BYTES,
            _ => BODY_BYTES,
        }
    }
}

#[derive(Deserialize)]
struct Credentials {
    user: Option<String>,
    password: Option<String>,
}

#[derive(Deserialize)]
struct OfSession {
    session: String,
}

/// The body of an answer, which counts as a request of its user until it is written.
struct Counted {
    json: Bytes,
    _slot: Option<Slot>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// Answers the calls.
pub(crate) struct Api {
    /// `None`: nobody has to log in, also while a cluster moves to TLS.
    users: Option<Access>,
    logins: Logins,
    requests: Requests,
    overview: Overview,
    servers: Servers,
    faults: Option<Injector>,
    tasks: TaskTracker,
}

impl Api {
    pub(crate) fn new(config: Config, tasks: TaskTracker, shutdown: CancellationToken) -> Self {
        Self {
            users: config.access.filter(Access::is_required),
            logins: Logins::new(shutdown),
            requests: Requests::default(),
            overview: Overview::new(config.cluster.clone()),
            servers: Servers::new(config.cluster, tasks.clone()),
            faults: config.faults.map(Injector::new),
            tasks,
        }
    }

    pub(crate) fn has_users(&self) -> bool {
        self.users.is_some()
    }

    /// Finds the call and its user, and counts it.
    pub(crate) fn admit(&self, name: &str, headers: &HeaderMap, visitor: &Visitor) -> Result<Call, Failure> {
        let action = match name {
            "hello" => return Ok(Call::Hello),
            "login" => return Ok(Call::LogIn),
            "logout" => Action::LogOut,
            "me" => Action::Me,
            "overview" => Action::Overview,
            "query" => Action::Query,
            "sql/open" => Action::Open,
            "sql/run" => Action::Run,
            "sql/cancel" => Action::Cancel,
            "sql/close" => Action::Close,
            "faults" => Action::Faults,
            _ => return Err(Failure::request(StatusCode::NOT_FOUND, "there is no such call")),
        };
        let token = single(headers, AUTHORIZATION.as_str()).and_then(|text| text.strip_prefix("Bearer "));
        let login = self.logins.find(token)?;
        // Otherwise the token would outlast the certificate, and work without its key.
        if login.proof.as_ref().is_some_and(LoggedIn::is_by_certificate)
            && self.certificate_user(visitor) != Some(login.user.as_str())
        {
            let what = "the connection lacks the certificate of this login: log in again";
            return Err(Failure::new(Kind::Login, what));
        }
        let slot = match action {
            // These never wait, and a user at the limit needs them to get below it.
            Action::LogOut | Action::Me | Action::Cancel | Action::Close => None,
            Action::Overview | Action::Query | Action::Open | Action::Run | Action::Faults => {
                Some(self.requests.begin(&login.user, &visitor.place)?)
            }
        };
        Ok(Call::Of(login, action, slot))
    }

    pub(crate) async fn answer(&self, call: Call, body: &[u8], visitor: &Visitor) -> Result<Bytes, Failure> {
        match call {
            Call::Hello => encode(&json!({
                "has_users": self.has_users(),
                "is_dev": self.faults.is_some(),
                "version": env!("CARGO_PKG_VERSION"),
                "regions": self.servers.regions(),
                "certificate_user": self.certificate_user(visitor),
            })),
            Call::LogIn => {
                let credentials = decode(body)?;
                self.log_in(credentials, visitor).await
            }
            Call::Of(login, action, slot) => {
                let json = self.act(&login, action, body).await?;
                Ok(Bytes::from_owner(Counted { json, _slot: slot }))
            }
        }
    }

    fn certificate_user<'a>(&self, visitor: &'a Visitor) -> Option<&'a str> {
        match &visitor.peer {
            Some(Peer::User(name)) if self.has_users() => Some(name),
            _ => None,
        }
    }

    async fn log_in(&self, credentials: Credentials, visitor: &Visitor) -> Result<Bytes, Failure> {
        let (certified, address) = (self.certificate_user(visitor), visitor.address);
        let user = match credentials.user.filter(|user| !user.is_empty()) {
            Some(user) => user,
            None if !self.has_users() => ADMINISTRATOR.to_owned(),
            None => certified
                .ok_or_else(|| Failure::new(Kind::Login, "name a user and a password"))?
                .to_owned(),
        };
        check_name("user", &user)?;
        let proof = match &self.users {
            None => None,
            Some(access) if certified == Some(user.as_str()) => {
                Some(LoggedIn::with_certificate(access, &user, address, PURPOSE)?)
            }
            Some(access) => {
                let password = credentials.password.unwrap_or_default();
                Some(LoggedIn::with_password(access, &user, password, address, PURPOSE).await?)
            }
        };
        let token = self.logins.add(&user, address, proof)?;
        encode(&json!({ "token": token, "user": user }))
    }

    async fn act(&self, login: &Login, action: Action, body: &[u8]) -> Result<Bytes, Failure> {
        match action {
            Action::LogOut => login.ended.cancel(),
            Action::Cancel => login.boxes.cancel(&decode::<OfSession>(body)?.session),
            Action::Close => login.boxes.close(&decode::<OfSession>(body)?.session),
            Action::Me => {
                let permissions = login.permissions()?;
                return encode(&json!({
                    "user": login.user,
                    "may_see_status": permissions.has_status,
                    "may_inject_faults": permissions.is_admin && self.faults.is_some(),
                }));
            }
            Action::Overview => return self.show_overview(login).await,
            Action::Query => {
                let query = decode(body)?;
                let rows = login.pool.query(&self.servers, login, query).await?;
                return encode(&rows);
            }
            Action::Open => {
                let wish = decode(body)?;
                let opened = login.boxes.open(&self.servers, login, wish).await?;
                return encode(&opened);
            }
            Action::Run => {
                let script = decode(body)?;
                let outcome = login.boxes.run(login, script).await?;
                return encode(&outcome);
            }
            Action::Faults => {
                let fault = decode(body)?;
                return self.inject(login, fault).await;
            }
        }
        Ok(Bytes::from_static(b"{}"))
    }

    async fn show_overview(&self, login: &Login) -> Result<Bytes, Failure> {
        if let Some(proof) = &login.proof {
            proof.require_status().map_err(|error| {
                let grant = format!("kv-cli user grant {} status", login.user);
                Failure::from(error).hint(format!("An administrator can grant it: {grant}"))
            })?;
        }
        let has_names = login.permissions()?.reads_catalogs;
        self.overview.get(has_names).await
    }

    async fn inject(&self, login: &Login, fault: Fault) -> Result<Bytes, Failure> {
        let Some(faults) = &self.faults else {
            let what =
                "faults can be injected only into a cluster in one process, such as that of kv-cli dev";
            return Err(Failure::request(StatusCode::NOT_FOUND, what));
        };
        let is_question = fault.is_question();
        let report = faults.inject(login, fault, &self.tasks).await?;
        if !is_question {
            self.overview.forget();
        }
        encode(&report)
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::new(Kind::Request, format!("the request is malformed: {error}")))
}

fn encode(value: &impl Serialize) -> Result<Bytes, Failure> {
    let json = serde_json::to_vec(value).map(Bytes::from);
    json.map_err(|error| {
        Failure::new(
            Kind::Unavailable,
            format!("the answer cannot be written: {error}"),
        )
    })
}
