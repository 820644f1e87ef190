//! Asks the web console of a node, as its pages do.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use super::Cluster;

/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

fn call(address: &str, name: &str, token: &str) -> Value {
    let request = format!(
        "POST /api/{name} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: application/json\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{{}}"
    );
    let mut stream = TcpStream::connect(address).expect("the console listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let (_, body) = answer.split_once("\r\n\r\n").expect("a body");
    serde_json::from_str(body).expect("JSON")
}

impl Cluster {
    /// The findings on the first page of this node's console, one on each line. The cluster must
    /// have no TLS.
    pub fn console_findings(&self, name: &str) -> String {
        let text = fs::read_to_string(self.config_of(name)).expect("the configuration");
        let file = meridian::config::File::parse(&text).expect("it is valid");
        let address = file.node(name).ok().and_then(|node| node.console.as_deref());
        let address = address.expect("a node with a console");
        let login = call(address, "login", "");
        let overview = call(address, "overview", login["token"].as_str().expect("a token"));
        let findings = overview["findings"].as_array().expect("a list of findings");
        Vec::from_iter(findings.iter().filter_map(|finding| finding["what"].as_str())).join("\n")
    }
}
