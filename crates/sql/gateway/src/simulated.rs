//! What a simulation gives the role `sql` in place of its machine.

use std::time::Duration;

use meridian_postgres::Pipes;
use meridian_sql::execute::TempSpace;
use meridian_sql::transaction::Thresholds;

use crate::{Options, budget};

/// The quota of the temporary files, which are in memory.
const TEMP_BYTES: u64 = 64 << 20;

/// The sockets of a simulated SQL node, and limits that a run of seconds with few rows can reach.
#[derive(Clone, Debug)]
pub struct Simulated {
    /// The connections of its clients.
    pub pipes: Pipes,
    /// From how many rows on a COPY is a bulk load.
    pub load_rows: usize,
    /// From which sizes on transactions spill, and commit as layers.
    pub transactions: Thresholds,
    /// How often it looks for garbage and abandoned layers. Its other slow tasks run a third as
    /// often.
    pub cleanup_interval: Duration,
}

impl Options {
    /// For a node that uses neither the ports, nor the files, nor the memory limit of the machine.
    pub fn simulated(machine: Simulated) -> Self {
        Self {
            temp_space: Some(TempSpace::in_memory(TEMP_BYTES)),
            simulated: Some(machine),
            ..Self::without_files(budget(None))
        }
    }
}
