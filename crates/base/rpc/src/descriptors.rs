//! Limits how many file descriptors connections may take, so that files can always be opened.

use std::sync::{Arc, LazyLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most descriptors reserved for files. If the limit is low, half of it is reserved.
const MAX_FOR_FILES: u64 = 8_192;

static LIMITS: LazyLock<DescriptorLimits> = LazyLock::new(|| {
    let limit = system::raise_limit();
    tracing::debug!(limit, "open files");
    DescriptorLimits {
        limit,
        connections: Arc::new(Semaphore::new(for_connections(limit))),
    }
});

/// The limits of this process.
struct DescriptorLimits {
    limit: u64,
    /// Descriptors left for accepted connections and for those opened on their behalf.
    connections: Arc<Semaphore>,
}

fn for_connections(limit: u64) -> usize {
    let left = (limit / 2).min(MAX_FOR_FILES);
    usize::try_from(limit - left).map_or(Semaphore::MAX_PERMITS, |permits| {
        permits.min(Semaphore::MAX_PERMITS)
    })
}

/// Permission for a connection to use a descriptor. Dropping it returns the descriptor.
pub(crate) struct DescriptorPermit(#[expect(dead_code, reason = "held")] OwnedSemaphorePermit);

impl DescriptorPermit {
    /// `None` while connections use all descriptors that they may have.
    pub(crate) fn try_take() -> Option<Self> {
        let permits = LIMITS.connections.clone();
        permits.try_acquire_owned().ok().map(Self)
    }
}

/// Raises this process's limit of open files from the usual 1,024 to the most that the system
/// allows, and returns it. Serving over TCP does this too; call it earlier only if the process
/// opens many files before it serves.
pub fn raise_limit() -> u64 {
    LIMITS.limit
}

#[cfg(unix)]
mod system {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    pub(super) fn raise_limit() -> u64 {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: maximum,
            maximum,
        };
        // The low default exists for programs that use `select`, which cannot handle larger
        // descriptors.
        let limit = match setrlimit(Resource::Nofile, raised) {
            Ok(()) => maximum,
            Err(error) => {
                tracing::warn!(%error, ?current, "the limit of open files cannot be raised");
                current
            }
        };
        limit.unwrap_or(u64::MAX)
    }
}

#[cfg(not(unix))]
mod system {
    pub(super) fn raise_limit() -> u64 {
        u64::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_to_files() {
        assert_eq!(for_connections(1_024), 512);
        assert_eq!(for_connections(65_536), 57_344);
        assert_eq!(for_connections(u64::MAX), Semaphore::MAX_PERMITS);
    }
}
