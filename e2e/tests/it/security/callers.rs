//! Every RPC, called by everyone who might: at each node of a cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, header};
use meridian_access::requirement::{Requirement, requirement};
use meridian_client::proto::permission::Action;
use meridian_e2e::{Cluster, Layout};
use meridian_rpc::{DESCRIPTORS, Encryption};
use meridian_tls::issue::{Authority, Validity};
use meridian_tls::{ClientFiles, ClientTls};
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

use super::{add_user, grant, permission};

/// An empty message: every request has only optional fields.
const EMPTY_MESSAGE: &[u8] = &[0; 5];
/// A call without an answer in this time was let in.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for a call that must be refused: on a busy machine, the refusal may be late.
const PATIENCE_FOR_REFUSAL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Plain,
    Anonymous,
    Foreign,
    Expired,
    Node,
    User,
    Watcher,
    Admin,
}

impl Caller {
    const ALL: [Self; 8] = [
        Self::Plain,
        Self::Anonymous,
        Self::Foreign,
        Self::Expired,
        Self::User,
        Self::Watcher,
        Self::Admin,
        Self::Node,
    ];

    /// The name of the certificate's files.
    fn certificate(self) -> Option<&'static str> {
        match self {
            Self::Plain | Self::Anonymous => None,
            Self::Foreign => Some("users/foreign"),
            Self::Expired => Some("users/expired"),
            Self::Node => Some("router-1"),
            Self::User => Some("users/user"),
            Self::Watcher => Some("users/watcher"),
            Self::Admin => Some("users/admin"),
        }
    }

    fn may(self, requirement: Requirement) -> bool {
        match self {
            Self::Foreign | Self::Expired => false,
            Self::Plain => requirement == Requirement::Nothing,
            Self::Anonymous => matches!(requirement, Requirement::Nothing | Requirement::Encryption),
            Self::Node => true,
            Self::User => !matches!(
                requirement,
                Requirement::Status | Requirement::Admin | Requirement::Archive | Requirement::Node
            ),
            Self::Watcher => !matches!(
                requirement,
                Requirement::Admin | Requirement::Archive | Requirement::Node
            ),
            Self::Admin => requirement != Requirement::Node,
        }
    }

    fn channel(self, certificates: &Path, address: &str) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        if self == Self::Plain {
            return endpoint.connect_lazy();
        }
        let pair = |name| {
            (
                certificates.join(format!("{name}.crt")),
                certificates.join(format!("{name}.key")),
            )
        };
        let files = ClientFiles {
            authorities: certificates.join("ca.crt"),
            certificate: self.certificate().map(pair),
        };
        Encryption::Client(Arc::new(ClientTls::new(files).unwrap())).channel(&endpoint)
    }
}

/// Whether the server lets the call in, whatever it then thinks of an empty message.
async fn is_let_in(caller: Caller, channel: &Channel, path: &str) -> bool {
    let mut request = Request::new(Body::new(http_body_util::Full::from(EMPTY_MESSAGE)));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = path.parse().unwrap();
    let headers = request.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static("application/grpc"),
    );
    headers.insert(header::TE, header::HeaderValue::from_static("trailers"));
    if caller != Caller::Node {
        // What only nodes may say about a caller.
        headers.insert("meridian-user", header::HeaderValue::from_static("admin"));
        headers.insert("meridian-open", header::HeaderValue::from_static("1"));
    }
    let call = async { channel.clone().ready().await?.call(request).await };
    let is_allowed = requirement(path).is_some_and(|required| caller.may(required));
    let patience = if is_allowed {
        PATIENCE
    } else {
        PATIENCE_FOR_REFUSAL
    };
    match tokio::time::timeout(patience, call).await {
        Err(_) => true,
        // The handshake failed.
        Ok(Err(_)) => false,
        Ok(Ok(response)) => {
            let status = Status::from_header_map(response.headers());
            // An empty login is let in, and then wrong.
            let is_login = |status: &Status| status.message().contains("wrong user or password");
            !status.is_some_and(|status| {
                matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) && !is_login(&status)
            })
        }
    }
}

fn rpcs() -> Vec<String> {
    let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let mut found = vec!["/grpc.health.v1.Health/Check".to_owned()];
    // These have no messages of their own, so no proto lists them.
    found.push("/meridian.internal.v1.Links/Probe".to_owned());
    found.push("/meridian.internal.v1.Links/Relay/meridian.v1.Kv/Get".to_owned());
    for file in &files.file {
        for service in &file.service {
            let path = |method: &prost_types::MethodDescriptorProto| {
                format!("/{}.{}/{}", file.package(), service.name(), method.name())
            };
            found.extend(service.method.iter().map(path));
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_admits_exactly_those_who_may_call_it() {
    let cluster = Cluster::start_secure(Layout::one_of_each()).await;
    let admin = cluster.client().await;
    let certificates = cluster.certificates();
    for name in ["user", "watcher"] {
        add_user(&admin, name).await;
        cluster.meridian(&["cert", "client", name]);
    }
    grant(&admin, "watcher", permission(Action::Status, "")).await;
    let now = std::time::SystemTime::now();
    let day = Duration::from_secs(24 * 60 * 60);
    let own = Authority::load(&certificates.join("ca.crt"), &certificates.join("ca.key")).unwrap();
    let past = Validity {
        now: now - 2 * day,
        lasts: day,
    };
    let (foreign, _) = Authority::create("other", Validity { now, lasts: day }).unwrap();
    for (name, issued) in [
        ("expired", own.user("admin", past).unwrap()),
        (
            "foreign",
            foreign.user("admin", Validity { now, lasts: day }).unwrap(),
        ),
    ] {
        std::fs::write(
            certificates.join(format!("users/{name}.crt")),
            &issued.certificate,
        )
        .unwrap();
        std::fs::write(certificates.join(format!("users/{name}.key")), &issued.key).unwrap();
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let rpcs = rpcs();
    let mut wrong = Vec::new();
    for node in cluster.nodes() {
        for caller in Caller::ALL {
            let channel = caller.channel(&certificates, cluster.address(&node));
            let calls = rpcs.iter().map(|path| is_let_in(caller, &channel, path));
            for (path, found) in rpcs.iter().zip(futures::future::join_all(calls).await) {
                let expected = caller.may(requirement(path).unwrap());
                if found != expected {
                    wrong.push(format!("{caller:?} at {node}: {path}, expected {expected}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} wrong: {wrong:#?}", wrong.len());
    println!(
        "{} RPCs, {} callers, {} nodes",
        rpcs.len(),
        Caller::ALL.len(),
        cluster.nodes().len()
    );
}
