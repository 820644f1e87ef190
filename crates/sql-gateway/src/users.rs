//! Tells the SQL engine which users and roles the cluster has.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use meridian_access::{Access, Catalogue};
use meridian_sql::SqlResult;
use meridian_sql::roles::{Directory, Role, Roles};

use crate::login::not_ready;

/// The users and roles of the cluster, for the SQL engine.
pub(crate) struct Users {
    access: Access,
    /// The last ones, with the version of the catalogue from which they come.
    known: Mutex<Option<(u64, Arc<Roles>)>>,
}

impl Users {
    pub(crate) fn new(access: Access) -> Self {
        Self {
            access,
            known: Mutex::default(),
        }
    }
}

/// An administrator of the cluster may do everything with its tables, too.
fn roles(catalogue: &Catalogue) -> Roles {
    let members: BTreeMap<&str, &Vec<String>> = catalogue
        .users()
        .map(|user| (user.name.as_str(), &user.roles))
        .collect();
    let users = catalogue.accounts().map(|(name, account)| Role {
        name: name.to_owned(),
        is_superuser: account.is_admin(),
        can_login: true,
        member_of: members.get(name).copied().cloned().unwrap_or_default(),
    });
    // Older programs let a user have the name of a role. The user then hides it.
    let others = catalogue.roles().iter().map(|role| Role {
        name: role.name.clone(),
        ..Role::default()
    });
    Roles::new(others.chain(users))
}

impl Directory for Users {
    fn roles(&self) -> Arc<Roles> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        // Before the users are known, there are none, and nobody may do anything.
        let catalogue = self.access.catalogue().unwrap_or_default();
        match &*known {
            Some((version, roles)) if *version == catalogue.version() => roles.clone(),
            _ => {
                let removals = catalogue.removals().map(|(name, time)| (name.to_owned(), time.0));
                // While a cluster moves to TLS, it has an audit log, but nobody logs in.
                let roles = self.access.is_required().then(|| roles(&catalogue));
                let roles = Arc::new(roles.unwrap_or_default().with_removals(removals));
                *known = Some((catalogue.version(), roles.clone()));
                roles
            }
        }
    }

    fn refresh(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async { self.access.refresh().await.map_err(not_ready) })
    }

    fn changed_in(&self, database: &str, user: &str, address: &str, what: &str) {
        self.access.record_in(database, "admin", user, address, what);
    }

    fn refused(&self, user: &str, address: &str, what: &str) {
        self.access.record("refused", user, address, what);
    }

    fn changed(&self, user: &str, address: &str, what: &str) {
        self.access.record("admin", user, address, what);
    }
}
