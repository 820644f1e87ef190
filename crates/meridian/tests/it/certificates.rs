//! `meridian cert` for a node that has a certificate already.

use std::fs;
use std::time::{Duration, SystemTime};

use meridian_tls::issue::hosts_of;
use meridian_tls::{NodeFiles, NodeTls};

use crate::process::Process;

/// Whether the command succeeds, and what it says.
fn try_cert(process: &Process, line: &str) -> (bool, String) {
    let output = process.command("cert").args(line.split(' ')).output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

fn cert(process: &Process, line: &str) -> String {
    let (is_done, said) = try_cert(process, line);
    assert!(is_done, "{line}: {said}");
    said
}

fn load(process: &Process) -> Result<NodeTls, meridian_tls::Error> {
    let file = |name| process.dir.path().join("certs").join(name);
    NodeTls::new(NodeFiles {
        certificate: file("all.crt"),
        key: file("all.key"),
        node_authorities: file("ca.crt"),
        user_authorities: file("ca.crt"),
        hosts: vec!["127.0.0.1".to_owned()],
    })
}

#[test]
fn a_renewed_certificate_keeps_its_names() {
    let process = Process::create();
    let hosts = |dir: &str| {
        hosts_of(&process.dir.path().join(dir).join("all.crt"))
            .unwrap()
            .join(" ")
    };
    cert(&process, "ca");
    cert(&process, "node all --host db.example.test,2001:db8::1");
    cert(&process, "node all");
    assert_eq!(hosts("certs"), "127.0.0.1 2001:db8::1 db.example.test localhost");
    cert(&process, "ca --dir new");
    cert(&process, "node all --dir new --host z.test");
    assert_eq!(
        hosts("new"),
        "127.0.0.1 2001:db8::1 db.example.test localhost z.test"
    );
    fs::write(process.dir.path().join("certs/all.crt"), "damaged").unwrap();
    assert!(try_cert(&process, "node all").1.contains("--forget-hosts"));
    cert(&process, "node all --forget-hosts --host a.test");
    assert_eq!(hosts("certs"), "127.0.0.1 a.test localhost");
}

#[test]
fn an_authority_that_ends_is_reported_and_replaced() {
    let process = Process::create();
    let path = |name| process.dir.path().join(name);
    let days_left = || {
        let end = load(&process).unwrap().authority_expires().unwrap();
        end.duration_since(SystemTime::now() - Duration::from_secs(3_600))
            .unwrap()
            .as_secs()
            / 86_400
    };
    cert(&process, "ca --days 2");
    assert!(cert(&process, "node all").contains("warning: the authority expires in 1 days"));
    assert_eq!(days_left(), 2);

    cert(&process, "ca --dir new");
    fs::copy(path("new/ca.key"), path("certs/ca.key")).unwrap();
    let (is_done, said) = try_cert(&process, "node all");
    assert!(!is_done && said.contains("no certificate of the key"), "{said}");
    let both = ["certs/ca.crt", "new/ca.crt"].map(|name| fs::read(path(name)).unwrap());
    fs::write(path("certs/ca.crt"), both.concat()).unwrap();
    assert_eq!(
        days_left(),
        2,
        "the node's certificate is still one of the old authority"
    );
    assert!(!cert(&process, "node all").contains("warning"));
    assert_eq!(days_left(), 3_650);
}
