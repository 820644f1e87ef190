//! Counts instructions with Callgrind, because many virtual machines have no hardware counters.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::Outcome;
use crate::budgets::{Costs, Figure, Figures};

/// Tells this program that it runs under Callgrind. The path of the dumps follows.
pub const FLAG: &str = "--under-callgrind";
/// The entries of the allocator. Here it counts its calls and is not the server's, so its
/// instructions are left out. Allocations have budgets of their own.
const ALLOCATOR: [&str; 4] = ["alloc", "alloc_zeroed", "realloc", "dealloc"];

/// Runs this program again under Callgrind, and returns what it has measured.
pub fn measure_in_child() -> Outcome<Costs> {
    let directory = tempfile::tempdir()?;
    let dumps = directory.path().join("dump");
    let output = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--vgdb=no"])
        .args(ALLOCATOR.map(|entry| format!("--toggle-collect=*__rust_{entry}")))
        // This comes later, because `--toggle-collect` turns it off.
        .arg("--collect-atstart=yes")
        .arg(format!(
            "--dump-before={}",
            std::any::type_name_of_val(&trigger_dump)
        ))
        .arg(format!("--callgrind-out-file={}", dumps.display()))
        .arg(std::env::current_exe()?)
        .arg(FLAG)
        .arg(dumps)
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("valgrind cannot be started ({error}): install it"))?;
    if !output.status.success() {
        return Err(format!("the run under valgrind ended with {}: see above", output.status).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// When this function is entered, Callgrind writes its counts to the next file, and resets them.
#[inline(never)]
fn trigger_dump() {
    std::hint::black_box("a body that the compiler can neither remove nor share");
}

/// Lets a process under Callgrind read its own count.
pub struct Instructions {
    path: PathBuf,
    dumps: usize,
    total: f64,
}

impl Instructions {
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            dumps: 0,
            total: 0.0,
        }
    }

    /// The instructions of all threads since the start of the process, without those of the kernel
    /// and the allocator.
    pub fn totals(&mut self) -> Outcome<Figures> {
        trigger_dump();
        self.dumps += 1;
        let path = self.path.with_extension(self.dumps.to_string());
        let file = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        // Reading more than the header would add to the next count.
        for line in BufReader::new(file).lines() {
            if let Some(count) = line?.strip_prefix("summary: ") {
                self.total += count.parse::<f64>()?;
                return Ok(Figures::from([(Figure::Instructions, self.total)]));
            }
        }
        Err("Callgrind's dump has no summary".into())
    }
}
