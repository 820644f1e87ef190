//! Measures the memory of the process, and attributes its growth to statements.
//!
//! Growth counts for the statements that have computed meanwhile, as far as the page faults of
//! their threads can explain it. Faults alone say too little, because pages differ in size.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use meridian_sql_types::SqlError;
use meridian_sql_types::error::state;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use super::Job;
use super::backstop::Backstop;
use super::threads::STACK_PART;

const HUGE_PAGE_BYTES: u64 = 2 << 20;

thread_local! {
    static FAULTS: Cell<u64> = const { Cell::new(0) };
}

/// The lower of `ulimit -d` and `ulimit -v`. They also count memory that was never touched.
pub(super) fn address_limit() -> Option<u64> {
    address_limits().into_iter().flatten().min()
}

fn address_limits() -> [Option<u64>; 2] {
    [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current)
}

/// Whether the allocator unmaps what is freed beyond its first arena, as `meridian serve` arranges.
/// Otherwise a process can stay mapped up to its limit while most of that memory is free.
fn unmaps_freed_memory() -> bool {
    std::env::var_os("MIMALLOC_ARENA_RESERVE").is_some_and(|size| size == "0")
}

/// The minor page faults of this thread since the last call.
fn new_faults() -> Option<u64> {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    let faults: u64 = after_name.split_whitespace().nth(7)?.parse().ok()?;
    faults.checked_sub(FAULTS.replace(faults))
}

pub(super) struct Watch {
    statm: File,
    limit: u64,
    address_limits: [Option<u64>; 2],
    backstop: Mutex<Backstop<Weak<Job>>>,
}

impl Watch {
    /// `None`: the system does not report the memory of processes.
    pub(super) fn new(limit: u64) -> Option<Self> {
        let statm = File::open("/proc/self/statm")
            .inspect_err(
                |error| tracing::info!(%error, "SQL cannot measure memory, and relies on its accounting"),
            )
            .ok()?;
        let usable = address_limit().map_or(limit, |bytes| limit.min(bytes - bytes / STACK_PART));
        Some(Self {
            statm,
            limit,
            address_limits: address_limits().map(|limit| limit.filter(|_| unmaps_freed_memory())),
            backstop: Mutex::new(Backstop::new(usable)),
        })
    }

    /// The resident bytes of the process, without those of files, which the system can evict.
    pub(super) fn resident(&self) -> Option<u64> {
        let [_, resident, of_files] = self.sizes::<3>()?;
        Some(resident.saturating_sub(of_files))
    }

    /// How much more it may map. `None`: there is no limit that shows how full it is.
    fn unmapped(&self) -> Option<u64> {
        if self.address_limits == [None; 2] {
            return None;
        }
        let [all, _, _, _, _, data] = self.sizes::<6>()?;
        let limits = self.address_limits.into_iter().zip([data, all]);
        limits
            .filter_map(|(limit, mapped)| Some(limit?.saturating_sub(mapped)))
            .min()
    }

    /// The first fields of `statm`, in bytes.
    fn sizes<const N: usize>(&self) -> Option<[u64; N]> {
        let (mut buffer, mut sizes) = ([0_u8; 160], [0_u64; N]);
        let length = self.statm.read_at(&mut buffer, 0).ok()?;
        let mut fields = str::from_utf8(&buffer[..length]).ok()?.split(' ');
        for size in &mut sizes {
            *size = fields.next()?.parse::<u64>().ok()? * rustix::param::page_size() as u64;
        }
        Some(sizes)
    }

    /// Notes that the process has grown by `bytes` while a job has computed on this thread, and
    /// fails the largest statement if that is too much.
    pub(super) fn grow(&self, job: &Arc<Job>, bytes: u64, resident: u64) {
        let bytes = new_faults().map_or(bytes, |faults| bytes.min(faults.saturating_mul(HUGE_PAGE_BYTES)));
        if bytes == 0 {
            return;
        }
        let unmapped = self.unmapped();
        // While it is locked, the victim cannot go on to its next statement.
        let mut backstop = self.backstop.lock();
        backstop.grow(job.id, Arc::downgrade(job), bytes, resident);
        let size = unmapped.map_or(resident, |unmapped| backstop.pressure(resident, unmapped));
        if let Some((victim, bytes)) = backstop.victim(size, Instant::now())
            && let Some(victim) = victim.upgrade()
        {
            tracing::warn!(user = %victim.user, bytes, resident, unmapped, "memory runs out, so the largest statement fails");
            victim.fail(self.out_of_memory(bytes, size));
        }
    }

    pub(super) fn end(&self, job: &Job) {
        self.backstop.lock().end(job.id);
    }

    fn out_of_memory(&self, bytes: u64, resident: u64) -> SqlError {
        let what = format!(
            "out of memory: the server uses {} of its {} MiB",
            resident >> 20,
            self.limit >> 20
        );
        SqlError::new(state::OUT_OF_MEMORY, what)
            .detail(format!(
                "This statement has added the most, about {} MiB.",
                bytes >> 20
            ))
            .hint("Use fewer or smaller values, or give the server more memory.")
    }
}
