//! Runs one node with all roles as a process.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_rpc::internal::StateRequest;
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::v1::NodeStatusRequest;
use meridian_rpc::v1::node_client::NodeClient;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// A node with all roles, its directory and its process.
pub(crate) struct Process {
    pub(crate) dir: TempDir,
    pub(crate) address: String,
    pub(crate) child: Option<Child>,
}

impl Process {
    pub(crate) fn create() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .to_string();
        let config = format!(
            "[cluster]\n\n[[node]]\nname = \"all\"\naddress = \"{address}\"\ndata_dir = \"all\"\n\
             roles = [\"journal\", \"adjudicator\", \"storage\", \"query\", \"router\"]\n\
             clock = {{ source = \"fixed\", bound_us = 50 }}\n"
        );
        fs::write(dir.path().join("cluster.toml"), config).unwrap();
        let process = Self {
            dir,
            address,
            child: None,
        };
        let done = process.command("init").status().unwrap();
        assert!(done.success());
        process
    }

    pub(crate) fn command(&self, name: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_meridian"));
        let silent = Stdio::null();
        command
            .arg(name)
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(silent);
        command
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    pub(crate) async fn start(&mut self) {
        self.start_logging("info").await;
    }

    pub(crate) async fn start_logging(&mut self, filter: &str) {
        let log = File::create(self.log()).unwrap();
        let mut serve = self.command("serve");
        serve
            .args(["--node", "all", "--log-format", "json"])
            .env("MERIDIAN_LOG", filter)
            .env("NOTIFY_SOCKET", self.dir.path().join("notify"))
            .stderr(log);
        self.child = Some(serve.spawn().unwrap());
        self.wait_for_log(|log| log.contains("\"message\":\"ready\""))
            .await;
    }

    async fn wait_for_log(&mut self, holds: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let log = fs::read_to_string(self.log()).unwrap();
            if holds(&log) {
                return;
            }
            let ended = self.child.as_mut().and_then(|child| child.try_wait().unwrap());
            assert!(ended.is_none() && Instant::now() < deadline, "{ended:?}: {log}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends SIGTERM and returns the exit code.
    pub(crate) async fn stop(&mut self) -> Option<i32> {
        let mut child = self.child.take().unwrap();
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                return status.code();
            }
            assert!(Instant::now() < deadline, "it does not stop");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.address))
            .unwrap()
            .connect()
            .await
            .unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let before = child.try_wait();
            let _ = child.kill();
            // A process that was already exiting keeps its own status.
            let after = child.wait();
            if std::thread::panicking() {
                let log = fs::read_to_string(self.log()).unwrap_or_default();
                eprintln!("server status: {before:?}, after SIGKILL: {after:?}\n{log}");
            }
        }
    }
}

async fn health(channel: &Channel, service: &str) -> ServingStatus {
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    HealthClient::new(channel.clone())
        .check(request)
        .await
        .unwrap()
        .into_inner()
        .status()
}

async fn reflected_services(channel: &Channel) -> Vec<String> {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut answers = ServerReflectionClient::new(channel.clone())
        .server_reflection_info(futures::stream::iter([request]))
        .await
        .unwrap()
        .into_inner();
    let answer: ServerReflectionResponse = answers.message().await.unwrap().unwrap();
    match answer.message_response {
        Some(MessageResponse::ListServicesResponse(list)) => {
            list.service.into_iter().map(|service| service.name).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_reports_its_health_and_stops_cleanly() {
    let mut process = Process::create();
    process.start().await;
    let channel = process.channel().await;
    for service in [
        "",
        "live",
        "ready",
        "journal",
        "adjudicator",
        "storage",
        "query",
        "router",
    ] {
        assert_eq!(
            health(&channel, service).await,
            ServingStatus::Serving,
            "{service}"
        );
    }
    let services = reflected_services(&channel).await;
    for service in [
        "meridian.v1.Kv",
        "meridian.v1.Node",
        "meridian.internal.v1.Journal",
        "grpc.health.v1.Health",
    ] {
        assert!(
            services.iter().any(|name| name == service),
            "{service}: {services:?}"
        );
    }
    let status = NodeClient::new(channel.clone())
        .status(NodeStatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (status.node.as_str(), status.services.len(), status.clock_healthy),
        ("all", 5, true)
    );
    assert_eq!(status.clock_bound, 50_000);
    let mut request = tonic::Request::new(NodeStatusRequest {});
    for role in ["query", "journal"] {
        let metadata = request.metadata_mut();
        metadata.append(meridian_router::ROLE_HEADER, role.parse().unwrap());
    }
    let limited = NodeClient::new(channel.clone()).status(request).await.unwrap();
    let roles = limited.into_inner().services.into_iter().map(|it| it.role);
    assert_eq!(Vec::from_iter(roles), ["journal", "query"]);

    // A caller that does not name its cluster is refused, with the reason.
    let refused = JournalClient::new(channel.clone())
        .state(StateRequest::default())
        .await
        .unwrap_err();
    assert!(
        refused
            .message()
            .contains("format version none is not understood"),
        "{refused}"
    );

    let client = Client::connect([&process.address]).await.unwrap();
    client.put("key", "value").await.unwrap();
    drop((client, channel));
    let began = Instant::now();
    assert_eq!(process.stop().await, Some(0));
    println!("stopped in {:?}", began.elapsed());
    let log = fs::read_to_string(process.log()).unwrap();
    assert!(
        log.lines()
            .all(|line| line.starts_with('{') && line.ends_with('}')),
        "{log}"
    );

    process.start().await;
    let client = Client::connect([&process.address]).await.unwrap();
    assert_eq!(client.get("key").await.unwrap().as_deref(), Some(&b"value"[..]));
    drop(client);
    assert_eq!(process.stop().await, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_processes_do_not_share_a_directory_or_an_address() {
    let mut process = Process::create();
    process.start().await;
    let second = |args: &[&str]| {
        let mut serve = process.command("serve");
        let done = serve
            .args(["--node", "all"])
            .args(args)
            .stderr(Stdio::piped())
            .output()
            .unwrap();
        (done.status.code(), String::from_utf8(done.stderr).unwrap())
    };
    let (code, output) = second(&[]);
    assert_eq!(code, Some(1));
    assert!(output.contains("is in use by another process"), "{output}");
    let (code, output) = second(&["--data-dir", "elsewhere"]);
    assert_eq!(code, Some(1));
    assert!(
        output.contains("elsewhere does not exist: run `meridian init`"),
        "{output}"
    );
    let (code, output) = second(&["--role", "router"]);
    assert_eq!(code, Some(1));
    assert!(output.contains("could not listen on"), "{output}");
    assert_eq!(process.stop().await, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_checks_and_systemd_learn_when_the_node_is_ready() {
    let mut process = Process::create();
    let supervisor = UnixDatagram::bind(process.dir.path().join("notify")).unwrap();
    supervisor.set_read_timeout(Some(PATIENCE)).unwrap();
    let receive = || {
        let mut message = [0; 1_024];
        let length = supervisor.recv(&mut message).unwrap();
        String::from_utf8(message[..length].to_vec()).unwrap()
    };
    let health = |process: &Process, args: &[&str]| {
        let mut asked = process.command("health");
        let done = asked
            .args(["--node", "all"])
            .args(args)
            .stderr(Stdio::piped())
            .output()
            .unwrap();
        (done.status.code(), String::from_utf8(done.stderr).unwrap())
    };
    let (code, output) = health(&process, &[]);
    assert_eq!(code, Some(1));
    assert!(output.contains("cannot be reached"), "{output}");

    process.start().await;
    // Earlier messages may say what it waits for.
    let ready = std::iter::repeat_with(receive)
        .find(|message| message.contains("READY=1"))
        .unwrap();
    assert!(
        ready.contains(&format!("STATUS=serving at {}", process.address)),
        "{ready}"
    );
    assert_eq!(health(&process, &[]), (Some(0), String::new()));
    assert_eq!(health(&process, &["--service", "storage"]).0, Some(0));
    let (code, output) = health(&process, &["--service", "kitchen"]);
    assert_eq!(code, Some(1));
    assert!(output.contains("no service \"kitchen\" here"), "{output}");
    let (code, output) = health(&process, &["--at", "127.0.0.1:1"]);
    assert!(code == Some(1) && output.contains("127.0.0.1:1"), "{output}");

    assert_eq!(process.stop().await, Some(0));
    assert_eq!(receive().trim(), "STOPPING=1");
}

/// The services open streams to their own node at the start, which last as long as the process.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_calls_itself_without_a_socket() {
    const ESTABLISHED: &str = "01";
    let mut process = Process::create();
    process.start().await;
    let port = process
        .address
        .rsplit(':')
        .next()
        .unwrap()
        .parse::<u16>()
        .unwrap();
    // 127.0.0.1 as in /proc/net/tcp.
    let own_end = format!("{:08X}:{port:04X}", u32::from_ne_bytes([127, 0, 0, 1]));
    let to_the_node = || {
        let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
        let fields = sockets
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        fields
            .filter(|fields| fields[1] == own_end && fields[3] == ESTABLISHED)
            .count()
    };
    assert_eq!(to_the_node(), 0, "no other process calls the node");
    let _client = process.channel().await;
    assert_eq!(to_the_node(), 1, "this test would detect a connection");
}
