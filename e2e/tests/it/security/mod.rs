//! TLS, users and permissions in clusters of real processes.

mod callers;
mod changes;
mod keys;
mod leases;
mod traffic;

use meridian_client::proto::permission::Action;
use meridian_client::proto::{Grant, NewUser, Permission, grant};
use meridian_client::{AccessChange, Client, Error};

/// Adds a user who logs in with a certificate.
pub async fn add_user(admin: &Client, name: &str) {
    let new = NewUser {
        name: name.to_owned(),
        verifier: String::new(),
    };
    admin.change_access(AccessChange::AddUser(new)).await.unwrap();
}

/// A permission for all keys with a prefix, or without keys.
pub fn permission(action: Action, prefix: &str) -> grant::What {
    let range = meridian_client::KeyRange::prefix(prefix.into());
    grant::What::Permission(Permission {
        action: action.into(),
        start: range.start.0,
        end: range.end.map(|end| end.0).unwrap_or_default(),
    })
}

pub async fn grant(admin: &Client, user: &str, what: grant::What) {
    let grant = Grant {
        to: Some(grant::To::User(user.to_owned())),
        what: Some(what),
    };
    admin.change_access(AccessChange::Grant(grant)).await.unwrap();
}

/// The reason of an error; empty if there was none.
pub fn reason<T>(result: &Result<T, Error>) -> &'static str {
    match result {
        Ok(_) => "",
        Err(error) => error.kv().map_or("transport", |error| error.reason()),
    }
}
