//! Who gets a session: passwords, certificates, encryption and limits.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, SystemTime};

use meridian_postgres::Limits;
use meridian_postgres::client::Connection;
use meridian_sql_publisher::conninfo::Conninfo;
use meridian_tls::issue::{Authority, Issued, Validity};
use meridian_tls::{NodeFiles, NodeTls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::fake::Running;
use crate::psql::psql;

const QUERY: &[&str] = &["SELECT 'in'"];

#[tokio::test]
#[ignore = "needs psql"]
async fn passwords_are_checked() {
    let server = Running::start(true, None, Limits::default()).await;
    let log_in = async |user, password| {
        let options = format!("user={user} dbname=d");
        psql(server.address, &options, password, QUERY).await
    };
    assert_eq!(log_in("alice", "secret").await.0, "in");
    for (user, password) in [("alice", "Secret"), ("bob", "secret")] {
        let (out, errors) = log_in(user, password).await;
        assert_eq!(out, "");
        let expected = format!("FATAL:  password authentication failed for user \"{user}\"");
        assert!(errors.ends_with(&expected), "{errors}");
    }
    // The gate of the test refuses more tries.
    let (_, errors) = log_in("alice", "secret").await;
    assert!(errors.ends_with("FATAL:  too many wrong passwords"), "{errors}");
    server.log.wrong_passwords.store(0, SeqCst);
    let (_, errors) = psql(server.address, "user=alice dbname=missing", "secret", QUERY).await;
    assert!(
        errors.ends_with("FATAL:  database \"missing\" does not exist"),
        "{errors}"
    );
}

fn write(dir: &Path, name: &str, issued: &Issued) {
    std::fs::write(dir.join(format!("{name}.crt")), &issued.certificate).unwrap();
    let key = dir.join(format!("{name}.key"));
    std::fs::write(&key, &issued.key).unwrap();
    // libpq refuses keys that others can read.
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(key, mode).unwrap();
}

#[tokio::test]
#[ignore = "needs psql"]
async fn tls_protects_the_connection_and_certificates_replace_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let validity = Validity {
        now: SystemTime::now(),
        lasts: Duration::from_secs(3600),
    };
    let (authority, own) = Authority::create("test", validity).unwrap();
    write(dir.path(), "ca", &own);
    let hosts = ["localhost".to_owned()];
    write(
        dir.path(),
        "node",
        &authority.node("node", &hosts, validity).unwrap(),
    );
    write(dir.path(), "alice", &authority.user("alice", validity).unwrap());
    let file = |name: &str| dir.path().join(name);
    let files = NodeFiles {
        certificate: file("node.crt"),
        key: file("node.key"),
        node_authorities: file("ca.crt"),
        user_authorities: file("ca.crt"),
        hosts: hosts.to_vec(),
    };
    let tls = Arc::new(NodeTls::new(files).unwrap());
    let server = Running::start(true, Some(tls), Limits::default()).await;
    let path = dir.path().display();
    let certificate = format!("sslcert={path}/alice.crt sslkey={path}/alice.key");
    for (options, password, expected) in [
        ("user=alice sslmode=require".to_owned(), "secret", "in"),
        ("user=alice sslmode=disable".to_owned(), "secret", "in"),
        ("user=alice channel_binding=require".to_owned(), "secret", "in"),
        ("user=alice channel_binding=require".to_owned(), "wrong", ""),
        ("user=alice channel_binding=disable".to_owned(), "secret", "in"),
        (
            format!("user=alice sslmode=verify-full sslrootcert={path}/ca.crt"),
            "secret",
            "in",
        ),
        (
            format!("user=alice sslmode=verify-full sslrootcert={path}/ca.crt {certificate}"),
            "",
            "in",
        ),
        (format!("user=bob sslmode=require {certificate}"), "", ""),
        (
            format!("user=alice sslmode=verify-full sslrootcert={path}/alice.crt"),
            "secret",
            "",
        ),
    ] {
        let (out, errors) = psql(server.address, &format!("dbname=d {options}"), password, QUERY).await;
        assert_eq!(out, expected, "{options}: {errors}");
    }
    server.log.wrong_passwords.store(0, SeqCst);
    // The crate's own client. The server's certificate is for localhost.
    let verified =
        |mode: &str, file: &str| format!("password=secret sslmode={mode} sslrootcert={path}/{file}");
    for (options, is_in) in [
        ("password=secret sslmode=disable".to_owned(), true),
        ("password=secret sslmode=require".to_owned(), true),
        (format!("sslmode=require {certificate}"), true),
        (
            format!("host=localhost {}", verified("verify-full", "ca.crt")),
            true,
        ),
        (verified("verify-ca", "ca.crt"), true),
        (
            format!("host=other.invalid {}", verified("verify-full", "ca.crt")),
            false,
        ),
        (verified("require", "alice.crt"), false),
        ("password=wrong".to_owned(), false),
    ] {
        let port = server.address.port();
        let to = Conninfo::parse(&format!(
            "hostaddr=127.0.0.1 port={port} dbname=d user=alice {options}"
        ));
        let opened = Connection::open(&to.unwrap(), &[]).await.map(drop);
        assert_eq!(opened.is_ok(), is_in, "{options}: {opened:?}");
    }
    server.log.needs_tls.store(true, SeqCst);
    let (_, errors) = psql(
        server.address,
        "dbname=d user=alice sslmode=disable",
        "secret",
        QUERY,
    )
    .await;
    assert!(
        errors.contains("the server accepts only encrypted connections"),
        "{errors}"
    );
    // libpq 17 and later can begin with TLS, and then insist on ALPN.
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(file("ca.crt")).unwrap())
        .unwrap();
    let mut config = ClientConfig::builder_with_provider(meridian_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let stream = TcpStream::connect(server.address).await.unwrap();
    let name = "localhost".try_into().unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(name, stream).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"postgresql"[..]));
    assert_eq!(first_answer(&mut stream, 0).await, b'R');

    // A cancel request gets no answer, but an orderly end of TLS.
    let stream = TcpStream::connect(server.address).await.unwrap();
    let mut stream = connector
        .connect("localhost".try_into().unwrap(), stream)
        .await
        .unwrap();
    let cancel = [16_u32, 80_877_102, 1, 2].map(u32::to_be_bytes).concat();
    stream.write_all(&cancel).await.unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
}

/// Asks for a session, and returns the type of the first answer.
async fn first_answer(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), minor_version: u8) -> u8 {
    let mut startup = *b"\0\0\0\x14\0\x03\0\0user\0alice\0\0";
    startup[7] = minor_version;
    stream.write_all(&startup).await.unwrap();
    stream.read_u8().await.unwrap()
}

#[tokio::test]
async fn newer_versions_are_negotiated() {
    let server = Running::open().await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    assert_eq!(first_answer(&mut stream, 2).await, b'v');
    let mut rest = [0; 12];
    stream.read_exact(&mut rest).await.unwrap();
    assert_eq!(rest, [0, 0, 0, 12, 0, 3, 0, 0, 0, 0, 0, 0]);
    assert_eq!(stream.read_u8().await.unwrap(), b'R');
}

#[tokio::test]
#[ignore = "needs psql"]
async fn connections_are_limited() {
    let limits = Limits {
        connections: 1,
        ..Limits::default()
    };
    let server = Running::start(false, None, limits).await;
    let first = crate::driver::connect(&server).await;
    let (_, errors) = psql(server.address, "user=alice", "", QUERY).await;
    assert!(
        errors.ends_with("FATAL:  sorry, too many clients already"),
        "{errors}"
    );
    drop(first);
    server.until(|log| log.open.load(SeqCst) == 0).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(psql(server.address, "user=alice", "", QUERY).await.0, "in");
}

#[tokio::test]
#[ignore = "needs psql"]
async fn a_client_without_a_password_takes_no_slot() {
    let limits = Limits {
        connections: 1,
        ..Limits::default()
    };
    let server = Running::start(true, None, limits).await;
    let mut stalled = TcpStream::connect(server.address).await.unwrap();
    assert_eq!(first_answer(&mut stalled, 0).await, b'R');
    assert_eq!(psql(server.address, "user=alice", "secret", QUERY).await.0, "in");
}

#[tokio::test]
async fn a_login_cannot_take_forever() {
    let limits = Limits {
        login_timeout: Duration::from_millis(50),
        ..Limits::default()
    };
    let server = Running::start(false, None, limits).await;
    let mut silent = TcpStream::connect(server.address).await.unwrap();
    let ended = silent.read(&mut [0]).await;
    assert!(matches!(ended, Ok(0) | Err(_)));
}
