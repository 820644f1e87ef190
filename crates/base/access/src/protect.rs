//! Finds out who calls, and refuses calls without the required permission.
//!
//! | the call comes | caller |
//! |---|---|
//! | over an encrypted connection with a node's certificate, or from this process | the node, or the user whose call it passes on |
//! | with a token | the user who has logged in |
//! | with a user's certificate | that user |
//! | otherwise | nobody: refused, or allowed everything while a cluster moves to TLS |

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{Either, ready};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request};
use meridian_rpc::error::KvResult;
use meridian_rpc::middleware::intercept;
use meridian_rpc::{Connection, KvError, LocalCall};
use meridian_tls::Peer;
use tonic::Status;
use tonic::service::Routes;
use tower::Service;

use crate::requirement::{Requirement, requirement};
use crate::rights::{Rights, User};
use crate::{Access, token::Token};

/// The user whose certificate a node has seen. Only nodes may send it.
const USER: &str = "meridian-user";
/// The call belongs to a client who need not log in. Only nodes may send it.
const OPEN: &str = "meridian-open";
/// The client's address, for the audit log. Only nodes may send it.
const ADDRESS: &str = "meridian-client-address";
const BEARER: &str = "Bearer ";

/// Who calls.
enum Caller {
    Node,
    User(User),
    /// Need not log in.
    Open,
    /// Has to log in first.
    Unknown,
}

/// Checks all calls to these services.
pub fn protect(routes: Routes, access: Access) -> Routes {
    intercept(routes, move |mut request, route| {
        match admit(&access, &mut request) {
            Ok(()) => Either::Right(route.call(request)),
            Err(error) => Either::Left(ready(Ok(Status::from(error).into_http()))),
        }
    })
}

/// Marks a call from this process as one of a client who need not log in. Without the mark it would
/// be one of a node, which also sees the keys that are reserved for the system.
pub fn as_open_client(headers: &mut HeaderMap) {
    headers.insert(OPEN, HeaderValue::from_static("1"));
}

/// Whether a connection's login is in the audit log.
#[derive(Default)]
struct LoginRecorded(AtomicBool);

/// Refuses the request, or adds the caller's rights to it.
fn admit<B>(access: &Access, request: &mut Request<B>) -> KvResult<()> {
    let requirement = requirement(request.uri().path())
        .ok_or_else(|| KvError::denied("this call is not known to this version"))?;
    let connection = request.extensions().get::<Connection>().cloned();
    // Only a connection that is not encrypted has no peer.
    let peer = match request.extensions().get::<LocalCall>() {
        Some(_) => Some(Peer::Node),
        None => connection
            .as_ref()
            .and_then(|connection| connection.remote().peer.clone()),
    };
    let is_plain = peer.is_none();
    let is_relayed = peer == Some(Peer::Node);
    if !is_relayed {
        for name in [USER, OPEN, ADDRESS] {
            request.headers_mut().remove(name);
        }
    }
    if requirement == Requirement::Nothing {
        return Ok(());
    }
    let address = match (is_relayed, &connection) {
        (false, Some(connection)) => connection.remote().address.map(|address| address.to_string()),
        _ => text(request.headers(), ADDRESS).map(str::to_owned),
    };
    let address: Arc<str> = address.unwrap_or_default().into();
    let caller = match caller(access, peer, request.headers()) {
        Ok(caller) => caller,
        Err(error) => {
            Rights::new(access, None, address).audit("refused", &error.to_string());
            return Err(error);
        }
    };
    let rights = match &caller {
        Caller::Node => Rights::default(),
        Caller::User(user) => Rights::new(access, Some(user.clone()), address.clone()),
        Caller::Open | Caller::Unknown => Rights::new(access, None, address.clone()),
    };
    let refuse = |what: &str| {
        rights.audit("refused", request.uri().path());
        Err(KvError::denied(what))
    };
    match (requirement, &caller) {
        (Requirement::Nothing | Requirement::Encryption, _) | (Requirement::Node, Caller::Node) => {}
        // A node that has not got the new configuration yet.
        (Requirement::Node, Caller::Open) if is_plain => {}
        (Requirement::Node, _) => return refuse("only nodes of the cluster may call this"),
        (_, Caller::Unknown) => {
            rights.audit("refused", request.uri().path());
            return Err(KvError::unauthenticated(
                "show a user's certificate, or log in with a password",
            ));
        }
        (Requirement::User, _) => rights.exists()?,
        (Requirement::Status, _) => rights.status()?,
        (Requirement::Archive, _) => {
            rights.archive()?;
            if !is_relayed {
                rights.audit("admin", request.uri().path());
            }
        }
        (Requirement::Admin, _) => {
            rights.admin()?;
            if !is_relayed {
                rights.audit("admin", request.uri().path());
            }
        }
    }
    if !is_relayed {
        if let (Caller::User(user), Some(connection)) = (&caller, &connection)
            && user.password_version.is_none()
            && !connection
                .client_data::<LoginRecorded>()
                .0
                .swap(true, Ordering::Relaxed)
        {
            rights.audit("login", "with a certificate");
        }
        relay(request.headers_mut(), &caller, &address);
    }
    request.extensions_mut().insert(rights);
    Ok(())
}

fn caller(access: &Access, peer: Option<Peer>, headers: &HeaderMap) -> KvResult<Caller> {
    if access.is_required() && peer.is_none() {
        return Err(KvError::unauthenticated(
            "this cluster accepts only encrypted connections: connect with TLS and the certificate of its authority (kv-cli: --ca FILE)",
        ));
    }
    if let Some(token) = text(headers, AUTHORIZATION.as_str()).and_then(|text| text.strip_prefix(BEARER)) {
        let Token {
            user,
            password_version,
            ..
        } = access.token(token)?;
        return Ok(Caller::User(User {
            name: user.into(),
            password_version: Some(password_version),
        }));
    }
    let user = |name: Arc<str>| {
        Caller::User(User {
            name,
            password_version: None,
        })
    };
    Ok(match peer {
        Some(Peer::Node) if headers.contains_key(OPEN) => Caller::Open,
        Some(Peer::Node) => match text(headers, USER) {
            Some("") => Caller::Unknown,
            Some(name) => user(name.into()),
            None if headers.contains_key(USER) => Caller::Unknown,
            None => Caller::Node,
        },
        Some(Peer::User(name)) => user(name),
        Some(Peer::Anonymous) | None if access.is_required() => Caller::Unknown,
        Some(Peer::Anonymous) | None => Caller::Open,
    })
}

/// Adds what the next node has to know about the caller. It reads a token itself.
fn relay(headers: &mut HeaderMap, caller: &Caller, address: &str) {
    match caller {
        Caller::User(User {
            name,
            password_version: None,
        }) => {
            // Without a name that fits into a header, it is not known who calls.
            let name = HeaderValue::from_str(name).or_else(|_| HeaderValue::from_bytes(name.as_bytes()));
            headers.insert(USER, name.unwrap_or(HeaderValue::from_static("")));
        }
        Caller::Open => as_open_client(headers),
        Caller::Unknown => {
            headers.insert(USER, HeaderValue::from_static(""));
        }
        Caller::User(_) | Caller::Node => {}
    }
    if address.parse::<SocketAddr>().is_ok()
        && let Ok(address) = HeaderValue::from_str(address)
    {
        headers.insert(ADDRESS, address);
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    std::str::from_utf8(headers.get(name)?.as_bytes()).ok()
}
