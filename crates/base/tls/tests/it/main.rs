//! Handshakes between nodes, users and strangers.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use meridian_tls::issue::{Authority, Issued, Validity};
use meridian_tls::{ClientFiles, ClientTls, NodeFiles, NodeTls, Peer};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const HOST: &str = "db1.example.org";

fn valid() -> Validity {
    Validity {
        now: SystemTime::now(),
        lasts: DAY,
    }
}

struct Place {
    dir: TempDir,
    authority: Authority,
}

impl Place {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (authority, issued) = Authority::create("test", valid()).unwrap();
        let place = Self { dir, authority };
        place.write("ca", &issued);
        let node = place.authority.node("n1", &[HOST.to_owned()], valid()).unwrap();
        place.write("n1", &node);
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, issued: &Issued) {
        std::fs::write(self.path(&format!("{name}.key")), &issued.key).unwrap();
        std::fs::write(self.path(&format!("{name}.crt")), &issued.certificate).unwrap();
    }

    fn node_files(&self) -> NodeFiles {
        NodeFiles {
            certificate: self.path("n1.crt"),
            key: self.path("n1.key"),
            node_authorities: self.path("ca.crt"),
            user_authorities: self.path("ca.crt"),
            hosts: vec![HOST.to_owned(), "10.0.0.7".to_owned()],
        }
    }

    fn node(&self) -> NodeTls {
        NodeTls::new(self.node_files()).unwrap()
    }

    fn client(&self, certificate: Option<&str>) -> ClientTls {
        let pair = |name: &str| {
            (
                self.path(&format!("{name}.crt")),
                self.path(&format!("{name}.key")),
            )
        };
        let files = ClientFiles {
            authorities: self.path("ca.crt"),
            certificate: certificate.map(pair),
        };
        ClientTls::new(files).unwrap()
    }
}

/// Connects, and sends a byte each way, because a server refuses a certificate only after the
/// client believes that the handshake is done. Returns whose connection the server takes it for.
async fn connect(client: &ClientTls, server: &NodeTls) -> Result<Peer, String> {
    let (near, far) = duplex(64 << 10);
    let call = async {
        let mut stream = client
            .connect(HOST, near)
            .await
            .map_err(|error| error.to_string())?;
        stream.write_all(b"?").await.map_err(|error| error.to_string())?;
        let mut answer = [0];
        stream
            .read_exact(&mut answer)
            .await
            .map_err(|error| error.to_string())
    };
    let serve = async {
        let (mut stream, peer) = server.accept(far).await.map_err(|error| error.to_string())?;
        let mut question = [0];
        stream
            .read_exact(&mut question)
            .await
            .map_err(|error| error.to_string())?;
        stream.write_all(b"!").await.map_err(|error| error.to_string())?;
        Ok::<_, String>(peer)
    };
    let (called, served) = tokio::join!(call, serve);
    called?;
    served
}

#[tokio::test]
async fn certificates_tell_nodes_users_and_strangers_apart() {
    let place = Place::new();
    let server = place.node();
    place.write("alice", &place.authority.user("alice", valid()).unwrap());
    // Signed by the nodes' authority, but for an address that is not one of a node.
    let elsewhere = place
        .authority
        .node("web", &["www.example.org".to_owned()], valid())
        .unwrap();
    place.write("web", &elsewhere);
    let by_address = place
        .authority
        .node("n2", &["10.0.0.7".to_owned()], valid())
        .unwrap();
    place.write("n2", &by_address);
    for (certificate, peer) in [
        (Some("n1"), Peer::Node),
        (Some("n2"), Peer::Node),
        (Some("alice"), Peer::User("alice".into())),
        (Some("web"), Peer::User("web".into())),
        (None, Peer::Anonymous),
    ] {
        assert_eq!(
            connect(&place.client(certificate), &server).await,
            Ok(peer),
            "{certificate:?}"
        );
    }
}

#[tokio::test]
async fn expired_and_foreign_certificates_are_refused() {
    let (place, foreign) = (Place::new(), Place::new());
    let server = place.node();
    let past = Validity {
        now: SystemTime::now() - 3 * DAY,
        lasts: DAY,
    };
    place.write("old", &place.authority.user("alice", past).unwrap());
    place.write("foreign", &foreign.authority.user("alice", valid()).unwrap());
    // A node's name does not help either.
    let node = foreign.authority.node("n1", &[HOST.to_owned()], valid()).unwrap();
    place.write("foreign-node", &node);
    for (certificate, why) in [
        ("old", "expired"),
        ("foreign", "unknown"),
        ("foreign-node", "unknown"),
    ] {
        let error = connect(&place.client(Some(certificate)), &server)
            .await
            .unwrap_err();
        assert!(error.to_lowercase().contains(why), "{certificate}: {error}");
    }
    // A client notices a server of another cluster.
    let error = connect(&place.client(None), &foreign.node()).await.unwrap_err();
    assert!(error.contains("use the ca.crt of its cluster"), "{error}");
}

#[tokio::test]
async fn users_may_have_an_authority_of_their_own() {
    let (nodes, users) = (Place::new(), Place::new());
    let files = NodeFiles {
        user_authorities: users.path("ca.crt"),
        ..nodes.node_files()
    };
    let server = NodeTls::new(files).unwrap();
    nodes.write("alice", &users.authority.user("alice", valid()).unwrap());
    let alice = connect(&nodes.client(Some("alice")), &server).await;
    assert_eq!(alice, Ok(Peer::User("alice".into())));
    // It cannot make nodes.
    let false_node = users.authority.node("n1", &[HOST.to_owned()], valid()).unwrap();
    nodes.write("false-node", &false_node);
    let false_node = connect(&nodes.client(Some("false-node")), &server).await;
    assert_eq!(false_node, Ok(Peer::User("n1".into())));
}

#[tokio::test]
async fn renewed_certificates_are_used_without_a_restart() {
    let place = Place::new();
    let server = place.node();
    let before = server.expires().unwrap();
    let later = Validity {
        lasts: 9 * DAY,
        ..valid()
    };
    let renewed = place.authority.node("n1", &[HOST.to_owned()], later).unwrap();
    // Only the key at first, as between the two steps of a copy: the old pair stays in use.
    std::fs::write(place.path("n1.key"), &renewed.key).unwrap();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert_eq!(server.expires(), Some(before));
    assert_eq!(connect(&place.client(None), &server).await, Ok(Peer::Anonymous));
    std::fs::write(place.path("n1.crt"), &renewed.certificate).unwrap();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert!(server.expires().unwrap() > before + DAY);
    assert_eq!(connect(&place.client(None), &server).await, Ok(Peer::Anonymous));
}

/// Base64 without a library: only for this test.
fn der(pem: &str) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bytes, mut bits, mut count) = (Vec::new(), 0_u32, 0);
    for letter in pem
        .lines()
        .filter(|line| !line.starts_with('-'))
        .flat_map(str::bytes)
    {
        let Some(digit) = DIGITS.iter().position(|digit| *digit == letter) else {
            continue;
        };
        bits = bits << 6 | u32::try_from(digit).unwrap();
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from(bits >> count & 0xff).unwrap());
        }
    }
    bytes
}

#[tokio::test]
async fn files_are_read_as_people_save_them() {
    let place = Place::new();
    let (certificate, key) = (place.path("n1.crt"), place.path("n1.key"));
    let text = |path: &Path| std::fs::read_to_string(path).unwrap();
    let (pem, key_pem) = (text(&certificate), text(&key));
    for (certificate_bytes, key_bytes) in [
        (format!("\u{feff}{pem}"), format!("\u{feff}{key_pem}")),
        (pem.replace('\n', "\r\n"), key_pem.replace('\n', "\r\n")),
        (
            format!("subject=CN = n1\n\n{pem}\n"),
            format!("Bag Attributes\n  name: n1\n{key_pem}"),
        ),
        // Both in one file.
        (format!("{key_pem}{pem}"), format!("{pem}{key_pem}")),
    ] {
        std::fs::write(&certificate, certificate_bytes).unwrap();
        std::fs::write(&key, key_bytes).unwrap();
        NodeTls::new(place.node_files()).unwrap();
    }
    std::fs::write(&certificate, der(&pem)).unwrap();
    std::fs::write(&key, der(&key_pem)).unwrap();
    NodeTls::new(place.node_files()).unwrap();
}

#[tokio::test]
async fn unusable_files_are_refused_with_the_cause() {
    let place = Place::new();
    let (certificate, key) = (place.path("n1.crt"), place.path("n1.key"));
    let (pem, key_pem) = (std::fs::read(&certificate).unwrap(), std::fs::read(&key).unwrap());
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIGb\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let other = std::fs::read(place.path("ca.key")).unwrap();
    let cases: [(&[u8], &[u8], &str); 6] = [
        (&key_pem, &pem, "swapped"),
        (&pem, &pem, "swapped"),
        (&pem, encrypted.as_bytes(), "passphrase"),
        (&pem, &other, "cannot be used with the key"),
        (b"hello", &key_pem, "no certificate"),
        (&pem[..pem.len() / 2], &key_pem, "n1.crt"),
    ];
    for (certificate_bytes, key_bytes, why) in cases {
        std::fs::write(&certificate, certificate_bytes).unwrap();
        std::fs::write(&key, key_bytes).unwrap();
        let error = NodeTls::new(place.node_files()).unwrap_err().to_string();
        assert!(error.contains(why), "expected {why:?}: {error}");
    }
}

#[tokio::test]
async fn a_certificate_with_a_wrong_signature_is_not_used() {
    let place = Place::new();
    let authority = std::fs::read_to_string(place.path("ca.crt")).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&authority, rcgen::KeyPair::generate().unwrap()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new([HOST.to_owned()]).unwrap();
    let server = place.node();
    let wrong = Issued {
        certificate: params.signed_by(&key, &issuer).unwrap().pem(),
        key: key.serialize_pem(),
    };
    place.write("n1", &wrong);
    let error = NodeTls::new(place.node_files()).unwrap_err().to_string();
    assert!(error.contains("signed with another key"), "{error}");
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert_eq!(connect(&place.client(None), &server).await, Ok(Peer::Anonymous));
}
