//! A publisher that answers as `recorded.txt` says, and streams what a test gives it.
//!
//! It sends every connection the whole stream, whatever position that asks for.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub const PASSWORD: &str = "s3cret";
/// Beyond all recorded LSNs: `1/0`.
pub const LATER: u64 = 1 << 32;

pub struct Publisher {
    port: u16,
    stream: watch::Sender<Vec<u8>>,
    /// The highest position that a subscriber has confirmed.
    pub confirmed: AtomicU64,
    /// Changes when a subscriber asks for a keepalive, which it does every second.
    pings: watch::Sender<()>,
    commands: Mutex<Vec<String>>,
}

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).unwrap();
    [&[tag][..], &length.to_be_bytes(), body].concat()
}

/// The recorded answer to a command.
fn recorded(command: &str) -> Vec<u8> {
    let lines = include_str!("recorded.txt").lines();
    let is_it = |line: &str| line.strip_prefix("> ").is_some_and(|part| command.contains(part));
    let answer = lines.skip_while(|line| !is_it(line)).skip(1);
    let mut all = Vec::new();
    for line in answer.take_while(|line| !line.starts_with('>')) {
        let mut parts = line.get(2..).unwrap_or_default().split('%');
        let mut body = parts.next().unwrap().as_bytes().to_vec();
        for part in parts {
            body.push(u8::from_str_radix(&part[..2], 16).unwrap());
            body.extend_from_slice(&part.as_bytes()[2..]);
        }
        all.extend(message(line.as_bytes()[0], &body));
    }
    assert!(!all.is_empty(), "nothing is recorded for {command}");
    all
}

async fn read_body(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut body = vec![0; socket.read_u32().await? as usize - 4];
    socket.read_exact(&mut body).await?;
    Ok(body)
}

impl Publisher {
    pub async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let publisher = Arc::new(Self {
            port: listener.local_addr().unwrap().port(),
            stream: watch::Sender::new(message(b'W', &[0; 3])),
            confirmed: AtomicU64::new(0),
            pings: watch::Sender::new(()),
            commands: Mutex::default(),
        });
        let serving = publisher.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(socket));
            }
        });
        publisher
    }

    /// CREATE SUBSCRIPTION for it, with these options.
    pub fn subscription(&self, options: &str) -> String {
        format!(
            "CREATE SUBSCRIPTION s CONNECTION 'postgres://me:{PASSWORD}@127.0.0.1:{}/d' \
             PUBLICATION pub WITH ({options})",
            self.port
        )
    }

    /// How many of the commands so far begin like this.
    pub fn count(&self, start: &str) -> usize {
        let commands = self.commands.lock();
        commands
            .iter()
            .filter(|command| command.starts_with(start))
            .count()
    }

    pub fn stream_recorded(&self) {
        self.stream.send_replace(recorded("START_REPLICATION"));
    }

    fn send(&self, data: &[u8]) {
        self.stream
            .send_modify(|stream| stream.extend(message(b'd', data)));
    }

    pub fn keepalive(&self, lsn: u64) {
        self.send(&[&b"k"[..], &lsn.to_be_bytes(), &[0; 9]].concat());
    }

    /// Answers so many further requests for a keepalive.
    pub async fn answer_pings(&self, count: usize, lsn: u64) {
        let mut pings = self.pings.subscribe();
        for _ in 0..count {
            pings.changed().await.unwrap();
            self.keepalive(lsn);
        }
    }

    fn output(&self, lsn: u64, parts: &[&[u8]]) {
        self.send(&[&b"w"[..], &lsn.to_be_bytes(), &[0; 16], &parts.concat()].concat());
    }

    /// Begins the transaction that commits at this LSN. It changes a table whose first column is
    /// its key.
    pub fn begin(&self, commit: u64, table: &str, columns: &[&str]) {
        self.begin_with_identity(commit, table, columns, b'd');
    }

    /// [`Self::begin`] for a table with this `relreplident`.
    pub fn begin_with_identity(&self, commit: u64, table: &str, columns: &[&str], identity: u8) {
        self.output(commit, &[b"B", &commit.to_be_bytes(), &[0; 12]]);
        let mut described = vec![u8::try_from(columns.len()).unwrap()];
        for (at, column) in columns.iter().enumerate() {
            described.push(u8::from(at == 0));
            described.extend_from_slice(column.as_bytes());
            described.extend_from_slice(&[0; 9]);
        }
        self.output(
            0,
            &[
                b"R\0\0\0\x01public\0",
                table.as_bytes(),
                &[0, identity, 0],
                &described,
            ],
        );
    }

    /// INSERT, UPDATE or DELETE, by its first letter. An empty value is an unchanged one.
    pub fn change(&self, kind: u8, values: &[&str]) {
        let mut tuple = vec![0, u8::try_from(values.len()).unwrap()];
        for value in values {
            if value.is_empty() {
                tuple.push(b'u');
            } else {
                tuple.push(b't');
                tuple.extend_from_slice(&u32::try_from(value.len()).unwrap().to_be_bytes());
                tuple.extend_from_slice(value.as_bytes());
            }
        }
        let version = if kind == b'D' { b'O' } else { b'N' };
        self.output(0, &[&[kind, 0, 0, 0, 1, version], &tuple]);
    }

    pub fn commit(&self, commit: u64) {
        let end = commit + 1;
        self.output(end, &[b"C\0", &commit.to_be_bytes(), &end.to_be_bytes(), &[0; 8]]);
    }

    async fn serve(self: Arc<Self>, mut socket: TcpStream) -> io::Result<()> {
        // The request for TLS, the startup message, and the password.
        read_body(&mut socket).await?;
        socket.write_all(b"N").await?;
        read_body(&mut socket).await?;
        socket.write_all(&message(b'R', &[0, 0, 0, 3])).await?;
        socket.read_u8().await?;
        assert_eq!(read_body(&mut socket).await?, format!("{PASSWORD}\0").as_bytes());
        let version = message(b'S', b"server_version\x0015.0\0");
        let mut answer = [message(b'R', &[0; 4]), version, message(b'Z', b"I")].concat();
        loop {
            socket.write_all(&answer).await?;
            socket.read_u8().await?;
            let command = String::from_utf8(read_body(&mut socket).await?).unwrap();
            self.commands.lock().push(command.clone());
            if command.starts_with("START_REPLICATION") {
                return self.replicate(socket).await;
            }
            answer = if command.contains("confirmed_flush_lsn") {
                let lsn = self.confirmed.load(SeqCst);
                let text = format!("{:08X}/{:08X}", lsn >> 32, lsn & 0xffff_ffff);
                let row = [&[0, 1, 0, 0, 0, 17][..], text.as_bytes()].concat();
                [message(b'D', &row), message(b'Z', b"I")].concat()
            } else {
                recorded(&command)
            };
        }
    }

    async fn replicate(&self, socket: TcpStream) -> io::Result<()> {
        let (mut reader, mut writer) = socket.into_split();
        let (mut stream, mut sent) = (self.stream.subscribe(), 0);
        let sending = async {
            loop {
                let next = stream.borrow_and_update()[sent..].to_vec();
                sent += next.len();
                if writer.write_all(&next).await.is_err() || stream.changed().await.is_err() {
                    break;
                }
            }
        };
        let receiving = async {
            while reader.read_u8().await.is_ok()
                && let Ok(status) = read_body(&mut reader).await
            {
                let flushed = u64::from_be_bytes(status[9..17].try_into().unwrap());
                self.confirmed.fetch_max(flushed, SeqCst);
                if status.ends_with(&[1]) {
                    self.pings.send_replace(());
                }
            }
        };
        tokio::join!(sending, receiving);
        Ok(())
    }
}
