//! Sends requests byte for byte, each on a connection of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::process::PATIENCE;

#[derive(Clone)]
pub(super) struct Browser {
    pub(super) address: SocketAddr,
    pub(super) token: String,
    tls: Option<Arc<ClientConfig>>,
}

#[derive(Debug)]
pub(super) struct Reply {
    /// 0: the connection ended without an answer.
    pub(super) status: u16,
    pub(super) head: String,
    pub(super) body: String,
}

impl Reply {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    #[track_caller]
    pub(super) fn expect(&self, status: u16, words: &str) {
        assert!(self.status == status && self.body.contains(words), "{self:?}");
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> Reply {
    let mut bytes = Vec::new();
    // The server may close the connection before it has read everything.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.flush().await;
    let _ = timeout(PATIENCE, stream.read_to_end(&mut bytes)).await.unwrap();
    let text = String::from_utf8(bytes).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
    Reply {
        status: head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap()),
        head: head.to_owned(),
        body: body.to_owned(),
    }
}

impl Browser {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self {
            address,
            token: String::new(),
            tls: None,
        }
    }

    /// One that uses HTTPS, and shows the certificate of `user`.
    pub(super) fn encrypted(&self, certificates: &Path, user: Option<&str>) -> Self {
        let certificate = |name: &str| CertificateDer::from_pem_file(certificates.join(name)).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca.crt")).unwrap();
        let builder = ClientConfig::builder_with_provider(meridian_tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match user {
            Some(user) => {
                let chain = vec![certificate(&format!("users/{user}.crt"))];
                let key = PrivateKeyDer::from_pem_file(certificates.join(format!("users/{user}.key")));
                builder.with_client_auth_cert(chain, key.unwrap()).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        Self {
            tls: Some(Arc::new(config)),
            ..Self::new(self.address)
        }
    }

    /// `head`: the request line and headers, each with its line break.
    pub(super) async fn send(&self, head: &str, body: &str) -> Reply {
        let length = body.len();
        let request = format!("{head}Connection: close\r\nContent-Length: {length}\r\n\r\n{body}");
        let stream = TcpStream::connect(self.address).await.unwrap();
        match &self.tls {
            Some(config) => {
                let name = ServerName::try_from("localhost").unwrap();
                let stream = TlsConnector::from(config.clone()).connect(name, stream).await;
                exchange(stream.unwrap(), &request).await
            }
            None => exchange(stream, &request).await,
        }
    }

    /// What the page sends before the body of a call.
    pub(super) fn head(&self, name: &str) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let Self { address, token, .. } = self;
        format!(
            "POST /api/{name} HTTP/1.1\r\nHost: {address}\r\nOrigin: {scheme}://{address}\r\n\
             Sec-Fetch-Site: same-origin\r\nContent-Type: application/json\r\nAuthorization: Bearer {token}\r\n"
        )
    }

    pub(super) async fn call(&self, name: &str, body: Value) -> Reply {
        self.send(&self.head(name), &body.to_string()).await
    }

    pub(super) async fn ok(&self, name: &str, body: Value) -> Value {
        let reply = self.call(name, body).await;
        assert_eq!(reply.status, 200, "{name}: {reply:?}");
        reply.json()
    }

    /// Repeats a call until its reply is accepted.
    pub(super) async fn until(&self, name: &str, body: Value, is_accepted: impl Fn(&Reply) -> bool) -> Reply {
        let end = Instant::now() + PATIENCE;
        loop {
            let reply = self.call(name, body.clone()).await;
            if is_accepted(&reply) {
                return reply;
            }
            assert!(Instant::now() < end, "{name} {body}: {reply:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Repeats a query until it has so many rows, and returns them.
    pub(super) async fn until_rows(&self, sql: &str, count: usize) -> Value {
        let has_them = |reply: &Reply| reply.json()["rows"].as_array().map(Vec::len) == Some(count);
        self.until("query", json!({ "sql": sql }), has_them).await.json()["rows"].clone()
    }

    pub(super) async fn log_in(&self, credentials: Value) -> Self {
        let answer = self.ok("login", credentials).await;
        Self {
            token: answer["token"].as_str().unwrap().to_owned(),
            ..self.clone()
        }
    }

    /// Opens a session of the SQL box.
    pub(super) async fn open(&self) -> Value {
        self.ok("sql/open", json!({})).await
    }

    pub(super) async fn try_run(&self, opened: &Value, sql: &str) -> Reply {
        self.call("sql/run", json!({ "session": opened["session"], "sql": sql }))
            .await
    }

    pub(super) async fn run(&self, opened: &Value, sql: &str) -> Value {
        let reply = self.try_run(opened, sql).await;
        assert_eq!(reply.status, 200, "{sql}: {reply:?}");
        reply.json()
    }

    pub(super) async fn succeed(&self, opened: &Value, sql: &str) -> Value {
        let outcome = self.run(opened, sql).await;
        assert!(outcome["error"].is_null(), "{sql}: {outcome}");
        outcome
    }
}
