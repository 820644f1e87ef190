//! Fits the allocator to `ulimit -d` and `ulimit -v`, which count memory when it is mapped.
//!
//! By default mimalloc maps arenas for as long as the system grants them, and never unmaps one.
//! Then nothing may be left for the stack of a thread, or for a value that is larger than an arena,
//! however little is in use. So it gets one arena, and maps and unmaps further memory page by page.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

use rustix::process::{Resource, getrlimit};

/// The size of further arenas. If it is set, the allocator has its settings.
const FURTHER_ARENAS: &str = "MIMALLOC_ARENA_RESERVE";
/// Under a higher limit one arena matters little, and single pages could use up the mappings that
/// a process may have.
const MAX_FITTED_BYTES: u64 = 16 << 30;

/// Under a limit, replaces the process by one with other settings. The allocator reads them from
/// the environment before `main`, and offers no safe way to change them.
pub fn fit() -> io::Result<()> {
    let [data, all] =
        [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current.unwrap_or(u64::MAX));
    if data.min(all) > MAX_FITTED_BYTES || env::var_os(FURTHER_ARENAS).is_some() {
        return Ok(());
    }
    let program = env::current_exe()?;
    let room = data.min(all.saturating_sub(program.metadata()?.len()));
    let mut args = env::args_os();
    Err(Command::new(program)
        .arg0(args.next().unwrap_or_default())
        .args(args)
        .env(FURTHER_ARENAS, "0")
        .env(
            "MIMALLOC_RESERVE_OS_MEMORY",
            format!("{}MiB", (room >> 20) / 8 * 5),
        )
        // A large value that grows would leave the arena, and map twice its size.
        .env("MIMALLOC_REMAP_THRESHOLD", "0")
        // The C library would map 64 MiB for each thread.
        .env("MALLOC_ARENA_MAX", "1")
        .exec())
}
