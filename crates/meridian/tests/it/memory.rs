//! A process sheds load before it exceeds its memory limit.

use std::fs;
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_rpc::KvError;
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::{BeginRequest, PutRequest};

use crate::process::{PATIENCE, Process};

const CONTAINER_MIB: u64 = 512;

/// The largest resident memory of the process so far.
fn peak_mib(child: &Child) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    let kib: u64 = peak.trim().strip_suffix(" kB").unwrap().parse().unwrap();
    kib / 1_024
}

/// Starts a query processor in one process and the rest of the cluster in another.
fn cluster() -> (Process, Process) {
    let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (address, query) = (free().to_string(), free());
    let dir = tempfile::tempdir().unwrap();
    let config = format!(
        "[cluster]\n\n[[node]]\nname = \"rest\"\naddress = \"{address}\"\ndata_dir = \"rest\"\n\
         roles = [\"journal\", \"adjudicator\", \"storage\", \"router\"]\nclock = {{ source = \"fixed\", bound_us = 50 }}\n\n\
         [[node]]\nname = \"query\"\naddress = \"{query}\"\nroles = [\"query\"]\nclock = {{ source = \"fixed\", bound_us = 50 }}\n\
         settings.memory_bytes = {}\n",
        CONTAINER_MIB << 20
    );
    fs::write(dir.path().join("cluster.toml"), config).unwrap();
    let mut rest = Process {
        dir,
        address,
        child: None,
    };
    assert!(rest.command("init").status().unwrap().success());
    let start = |node: &str| {
        let mut serve = rest.command("serve");
        serve
            .args(["--node", node])
            .stderr(Stdio::null())
            .spawn()
            .unwrap()
    };
    let query = Process {
        dir: tempfile::tempdir().unwrap(),
        address: query.to_string(),
        child: Some(start("query")),
    };
    rest.child = Some(start("rest"));
    (rest, query)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_processor_refuses_before_its_container_is_full() {
    let (rest, query) = cluster();
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Ok(client) = Client::connect([&rest.address]).await
            && let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(2), client.put("key", "value")).await
        {
            break;
        }
        assert!(Instant::now() < deadline, "it does not become ready");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Open transactions that each write as much as allowed, and are never finished.
    let mut client = KvClient::new(rest.channel().await);
    let mut written_mib = 0;
    let refused = 'all: loop {
        let begun = client.begin(BeginRequest::default()).await.unwrap().into_inner();
        for key in 0..9_u8 {
            let put = PutRequest {
                transaction: begun.transaction.clone(),
                key: vec![key].into(),
                value: vec![key; 1 << 20].into(),
            };
            match client.put(put).await {
                Ok(_) => written_mib += 1,
                Err(status) => break 'all KvError::from_status(&status).unwrap(),
            }
        }
        assert!(written_mib < CONTAINER_MIB, "no write is refused");
    };
    let peak_mib = peak_mib(query.child.as_ref().unwrap());
    println!("{written_mib} MiB written, {peak_mib} MiB used: {refused}");
    assert!(matches!(refused, KvError::Overloaded { .. }), "{refused}");
    assert!(written_mib > CONTAINER_MIB / 5, "{written_mib} MiB");
    assert!(peak_mib < CONTAINER_MIB, "{peak_mib} MiB");
}
