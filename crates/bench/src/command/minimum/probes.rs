//! Measures what no commit can avoid: a sync of the disk, and a call to another process.

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use hdrhistogram::Histogram;
use meridian_rpc::v1::OutcomeRequest;
use meridian_rpc::v1::kv_client::KvClient;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use crate::error::{Error, Result};
use crate::load::{latency_histogram, record_latency};

/// Bytes written before each sync: about a record of the journal with a value of 100 bytes.
const RECORD_BYTES: usize = 200;
/// The pause between two syncs.
const PAUSE: Duration = Duration::from_millis(1);
/// Syncs, or calls, in one round.
const PER_ROUND: usize = 500;

/// Writes records into a preallocated file, and syncs each. Every round starts at the beginning of
/// the file.
pub(super) struct SyncProbe {
    file: File,
    latencies: Histogram<u64>,
}

impl SyncProbe {
    pub(super) fn new(dir: &Path, number: usize) -> Result<Self> {
        let path = dir.join(format!("sync-{number}"));
        let created = File::create(&path).and_then(|mut file| {
            file.write_all(&vec![0; PER_ROUND * RECORD_BYTES])?;
            file.sync_all()?;
            File::options().write(true).open(&path)
        });
        Ok(Self {
            file: created.map_err(Error::io("create", &path))?,
            latencies: latency_histogram(),
        })
    }

    pub(super) fn latencies(&self) -> &Histogram<u64> {
        &self.latencies
    }

    /// Measures one round. All probes that share the barrier sync at the same time. An error does
    /// not end the round, because the others would wait at the barrier forever.
    pub(super) fn measure(&mut self, barrier: &Barrier) -> Result<()> {
        let failed = |error| Error::io("sync", Path::new("a file of the sync probe"))(error);
        let mut result = self.file.rewind().map_err(failed);
        for _ in 0..PER_ROUND {
            barrier.wait();
            std::thread::sleep(PAUSE);
            let began = Instant::now();
            let written = self.file.write_all(&[1; RECORD_BYTES]);
            match written.and_then(|()| self.file.sync_data()) {
                Ok(()) => record_latency(&mut self.latencies, began.elapsed()),
                Err(error) => result = Err(failed(error)),
            }
        }
        result
    }
}

/// Measures one round of all probes at the same time, each in its own thread.
pub(super) fn measure_together(probes: &mut [SyncProbe]) -> Result<()> {
    let barrier = &Barrier::new(probes.len());
    let results: Vec<Result<()>> = std::thread::scope(|scope| {
        let threads: Vec<_> = probes
            .iter_mut()
            .map(|probe| scope.spawn(|| probe.measure(barrier)))
            .collect();
        let ended = threads.into_iter().map(|thread| match thread.join() {
            Ok(result) => result,
            Err(_) => Err(Error::Usage("a thread that syncs ended unexpectedly".to_owned())),
        });
        ended.collect()
    });
    results.into_iter().collect()
}

/// Makes calls that the server refuses immediately: they ask for the outcome of no transaction.
pub(super) struct CallProbe {
    client: KvClient<tonic::transport::Channel>,
    latencies: Histogram<u64>,
}

impl CallProbe {
    pub(super) fn new(server: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{server}"));
        let channel = endpoint.map_err(|error| Error::Usage(error.to_string()))?;
        Ok(Self {
            client: KvClient::new(channel.tcp_nodelay(true).connect_lazy()),
            latencies: latency_histogram(),
        })
    }

    pub(super) fn latencies(&self) -> &Histogram<u64> {
        &self.latencies
    }

    /// Measures one round.
    pub(super) async fn measure(&mut self) -> Result<()> {
        for _ in 0..PER_ROUND {
            let began = Instant::now();
            let answer = self.client.outcome(OutcomeRequest::default()).await;
            match answer {
                Err(status) if status.code() == tonic::Code::InvalidArgument => {
                    record_latency(&mut self.latencies, began.elapsed());
                }
                other => {
                    return Err(Error::Failed(format!(
                        "meridian: the server did not refuse an empty call: {:?}",
                        other.map(|_| ())
                    )));
                }
            }
        }
        Ok(())
    }
}
