//! The shell in a pseudo-terminal. `setsid` makes that its controlling terminal, so ^C is real.

use std::fs::File;
use std::io::{Read, Write};
use std::time::Duration;

use nix::pty::{Winsize, openpty};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::{FILES, Server};

/// Only detects a test that hangs.
const PATIENCE: Duration = Duration::from_secs(120);
const CTRL_C: &str = "\x03";
/// Turns on bracketed paste, once for each prompt.
const PROMPT: &str = "\x1b[?2004h";

struct Terminal {
    child: Child,
    keyboard: File,
    screen: mpsc::UnboundedReceiver<Vec<u8>>,
    unread: Vec<u8>,
}

impl Terminal {
    async fn open(args: &[&str]) -> Self {
        let size = Winsize {
            ws_row: 100,
            ws_col: 80,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        let pty = openpty(&size, None).unwrap();
        let child = Command::new("setsid")
            .args(["--ctty", env!("CARGO_BIN_EXE_kv-cli")])
            .args(args)
            .envs([("TERM", "xterm"), ("MERIDIAN_HISTORY", "")])
            .current_dir(FILES)
            .stdin(pty.slave.try_clone().unwrap())
            .stdout(pty.slave.try_clone().unwrap())
            .stderr(pty.slave)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let keyboard = File::from(pty.master);
        let mut output = keyboard.try_clone().unwrap();
        let (sender, screen) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(read @ 1..) = output.read(&mut buffer) {
                let _ = sender.send(buffer[..read].to_vec());
            }
        });
        let mut terminal = Self {
            child,
            keyboard,
            screen,
            unread: Vec::new(),
        };
        terminal.until("", PROMPT).await;
        terminal
    }

    /// Types, and returns the output up to the expected text.
    async fn until(&mut self, keys: &str, expected: &str) -> String {
        let (mut keyboard, keys) = (self.keyboard.try_clone().unwrap(), keys.to_owned());
        // A long paste blocks until the shell has taken it.
        std::thread::spawn(move || keyboard.write_all(keys.as_bytes()));
        let mut searched = 0;
        loop {
            let mut parts = self.unread[searched..].windows(expected.len());
            if let Some(at) = parts.position(|part| part == expected.as_bytes()) {
                let shown: Vec<_> = self.unread.drain(..searched + at + expected.len()).collect();
                return String::from_utf8_lossy(&shown).into_owned();
            }
            searched = self.unread.len().saturating_sub(expected.len());
            match timeout(PATIENCE, self.screen.recv()).await {
                Ok(Some(more)) => self.unread.extend(more),
                _ => panic!("no {expected:?} in {:?}", String::from_utf8_lossy(&self.unread)),
            }
        }
    }

    /// Types, and checks the output before the next prompt.
    async fn enter(&mut self, keys: &str, expected: &str) -> String {
        let shown = self.until(keys, PROMPT).await;
        assert!(shown.contains(expected), "no {expected:?} in {shown:?}");
        shown
    }

    async fn leave(mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
        let status = timeout(PATIENCE, self.child.wait()).await.unwrap();
        assert_eq!(status.unwrap().code(), Some(0));
    }
}

async fn start() -> (Server, Terminal) {
    let server = Server::start().await;
    let terminal = Terminal::open(&["--endpoint", &server.address]).await;
    (server, terminal)
}

#[tokio::test]
async fn pasted_lines_run_in_order() {
    let (server, mut terminal) = start().await;
    let shown = terminal
        .until(include_str!("../files/typeahead.txt"), "p3   3")
        .await;
    assert!(shown.contains("p1   1") && shown.contains("p2   2"), "{shown}");
    // More than the buffers of the terminal and the editor hold.
    let lines: String = (0..300).map(|n| format!("put k/{n} é; put last {n}\r")).collect();
    terminal.until(&format!("{lines}get last\r"), "last  299").await;
    server.run(&["count", "k/"]).await.expect(0, "300\n");
    terminal.until("", PROMPT).await;
    let bracketed = "\x1b[200~put a {\"x\":1}\rget a\rfly\rdel a\x1b[201~\r";
    let shown = terminal.enter(bracketed, "a    {\"x\":1}").await;
    assert!(shown.contains("the command after it was not run"), "{shown}");
    terminal.leave("\x04").await;
}

#[tokio::test]
async fn ctrl_c_clears_the_line_or_stops_the_command_and_exits_only_on_an_empty_line() {
    let (server, mut terminal) = start().await;
    for _ in 0..3 {
        terminal.until("put never 1\x03", PROMPT).await;
    }
    terminal.until("status --watch\rput never 2\r", "alarms").await;
    terminal.enter(CTRL_C, "interrupted").await;
    terminal.until("bench --time 600 --keys 5\r", "1 clients").await;
    while server.stored().await.is_empty() {}
    terminal.enter(CTRL_C, "interrupted").await;
    terminal.until("begin; put a 1\r", PROMPT).await;
    terminal.enter(CTRL_C, "rolls back the open transaction").await;
    terminal.enter("commit\r", "committed").await;
    terminal.leave(CTRL_C).await;
    assert_eq!(server.stored().await, "a=1");
}

#[tokio::test]
async fn dev_loads_a_file_and_warns_before_ctrl_c_stops_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut terminal =
        Terminal::open(&["dev", "--postgres", ":0", "--data", dir.path().to_str().unwrap()]).await;
    terminal.enter(CTRL_C, "stops the cluster").await;
    terminal
        .enter("import peo\t--value name\r", "imported 2 records")
        .await;
    terminal.enter(CTRL_C, "stops the cluster").await;
    terminal.leave(CTRL_C).await;
}

#[tokio::test]
async fn tab_completes_and_lists_commands_options_and_keys() {
    let (server, mut terminal) = start().await;
    for key in ["user/ann", "user/bob", "two words"] {
        server.client().put(key, "found").await.unwrap();
    }
    let shown = terminal.enter("co\tu\t\r", "\n3\r").await;
    assert!(shown.contains("commit"), "{shown}");
    let shown = terminal.enter("GE\tus\tb\t\r", "user/bob  found").await;
    assert!(shown.contains("user/ann"), "{shown}");
    terminal.enter("count; get tw\t\r", "two words  found").await;
    terminal.enter("scan --li\t1 rev\t\r", "user/bob  found").await;
}

#[tokio::test]
async fn long_values_fit_the_terminal_and_are_complete_in_a_pipe() {
    let (server, mut terminal) = start().await;
    let long = "x".repeat(100_000);
    server.client().put("a", long.clone()).await.unwrap();
    server.client().put("b", "1 ").await.unwrap();
    let line = format!("\na    {}… (100,000 bytes)\r\nb    1", &long[..58]);
    terminal.enter("scan\r", &line).await;
    terminal.enter("get a\r", "--format raw").await;
    terminal.enter("get a --format raw\r", &long).await;
    server
        .run(&["scan"])
        .await
        .expect(0, &format!("key  value\na    {long}\nb    1 \n"));
}
