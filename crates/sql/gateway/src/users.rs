//! Tells the SQL engine which users and roles the cluster has, and lets it change their record.

mod convert;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_access::catalogue::{NewKey, RECORD_KEY};
use meridian_access::{Access, Catalogue, password};
use meridian_rpc::KvError;
use meridian_sql::roles::{Directory, Record, Roles, Verifier};
use meridian_sql::{SqlError, SqlResult};
use meridian_types::Timestamp;
use parking_lot::Mutex;

use crate::login::not_ready;

/// The users and roles of the cluster, for the SQL engine.
pub(crate) struct Users {
    /// `None`: the cluster has no TLS, and so nothing else follows its users.
    access: Option<Access>,
    /// The last ones.
    known: Mutex<Option<Arc<Roles>>>,
    /// The last value of the record that was read or written. A statement about roles needs it
    /// several times, and the next one begins with its result.
    decoded: Mutex<Option<Arc<Decoded>>>,
}

/// A value of the record, and what it means.
struct Decoded {
    stored: Option<Bytes>,
    catalogue: Catalogue,
    roles: Roles,
}

impl Users {
    pub(crate) fn new(access: Option<Access>) -> Self {
        Self {
            access,
            known: Mutex::default(),
            decoded: Mutex::default(),
        }
    }

    fn decoded(&self, stored: Option<Bytes>) -> SqlResult<Arc<Decoded>> {
        let last = self.decoded.lock().clone();
        match last.filter(|last| last.stored == stored && last.roles.is_open() == self.is_open()) {
            Some(last) => Ok(last),
            None => Ok(self.remember(stored.clone(), Catalogue::decode(stored).map_err(refusal)?)),
        }
    }

    fn remember(&self, stored: Option<Bytes>, catalogue: Catalogue) -> Arc<Decoded> {
        let decoded = Arc::new(Decoded {
            stored,
            roles: convert::roles(&catalogue, self.is_open()),
            catalogue,
        });
        *self.decoded.lock() = Some(decoded.clone());
        decoded
    }

    /// While a cluster moves to TLS, it has an audit log, but nobody logs in.
    fn is_open(&self) -> bool {
        !self.access.as_ref().is_some_and(Access::is_required)
    }
}

impl Directory for Users {
    fn roles(&self) -> Arc<Roles> {
        let mut known = self.known.lock();
        let Some(access) = &self.access else {
            return known.get_or_insert_default().clone();
        };
        // Before the users are known, there are none, and nobody may do anything.
        let Ok(catalogue) = access.catalogue() else {
            return Arc::new(if self.is_open() {
                Roles::default()
            } else {
                Roles::new([])
            });
        };
        match &*known {
            Some(roles) if roles.version() == catalogue.version() => roles.clone(),
            _ => known
                .insert(Arc::new(convert::roles(&catalogue, self.is_open())))
                .clone(),
        }
    }

    fn refresh(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async {
            match &self.access {
                Some(access) => access.refresh().await.map_err(not_ready),
                None => Ok(()),
            }
        })
    }

    fn record(&self) -> Option<&dyn Record> {
        Some(self)
    }

    fn changed_in(&self, database: &str, user: &str, address: &str, what: &str) {
        if let Some(access) = &self.access {
            access.record_in(database, "admin", user, address, what);
        }
    }

    fn refused(&self, user: &str, address: &str, what: &str) {
        if let Some(access) = &self.access {
            access.record("refused", user, address, what);
        }
    }

    fn changed(&self, user: &str, address: &str, what: &str) {
        if let Some(access) = &self.access {
            access.record("admin", user, address, what);
        }
    }
}

impl Record for Users {
    fn key(&self) -> Bytes {
        Bytes::from_static(RECORD_KEY)
    }

    fn is_followed(&self) -> bool {
        self.access.is_some()
    }

    fn decode(&self, stored: Option<Bytes>) -> SqlResult<Roles> {
        Ok(self.decoded(stored)?.roles.clone())
    }

    fn encode(
        &self,
        stored: Option<Bytes>,
        roles: &Roles,
        renamed: Option<(&str, &str)>,
        removal: u64,
    ) -> SqlResult<Bytes> {
        let old = self.decoded(stored)?;
        let all = convert::definitions(&old.catalogue, &old.roles, roles, renamed);
        let (catalogue, bytes) = old
            .catalogue
            .redefined(all, NewKey::random(!self.is_open()), Timestamp(removal))
            .map_err(refusal)?;
        self.remember(Some(bytes.clone()), catalogue);
        Ok(bytes)
    }

    fn are_equivalent(&self, one: Option<Bytes>, other: Option<Bytes>) -> SqlResult<bool> {
        let [one, other] = [one, other].map(|stored| Catalogue::decode(stored).map_err(refusal));
        Ok(one?.definitions() == other?.definitions())
    }

    fn learn(&self, stored: Option<Bytes>) -> SqlResult<()> {
        let decoded = self.decoded(stored)?;
        if let Some(access) = &self.access {
            access.learn(decoded.catalogue.clone());
            return Ok(());
        }
        let mut known = self.known.lock();
        if known.as_ref().map_or(0, |known| known.version()) < decoded.catalogue.version() {
            *known = Some(Arc::new(decoded.roles.clone()));
        }
        Ok(())
    }

    fn verifier(&self, password: &str) -> SqlResult<Option<Verifier>> {
        if password::is_verifier(password) {
            password::check_verifier(password).map_err(refusal)?;
            return Ok((!password::is_of_empty(password)).then(|| Verifier(password.to_owned())));
        }
        Ok((!password.is_empty()).then(|| Verifier(password::verifier(password))))
    }
}

fn refusal(error: KvError) -> SqlError {
    match error {
        KvError::Invalid { what } => SqlError::invalid_value(what),
        KvError::LimitExceeded { .. } => SqlError::over_limit(error.to_string()),
        _ => SqlError::internal(error.to_string()),
    }
}
