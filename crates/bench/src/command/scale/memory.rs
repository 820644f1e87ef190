//! Measures memory with more and more keys, and with more and more open transactions.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use meridian_client::{Client, Transaction, TxnOptions};
use tokio::time::sleep;

use super::args::{Part, ScaleArgs, ascending};
use super::by_role::slopes;
use super::cluster::Cluster;
use super::layout::Layout;
use super::result::{Measurement, MemoryGrowth, MemoryUse};
use crate::data::load_users;
use crate::error::{Error, Result};
use crate::output::note;
use crate::workload::keys;

/// After this time everything that was written is applied and flushed to disk.
const SETTLE: Duration = Duration::from_secs(2);
/// Transactions that are opened concurrently.
const AT_ONCE: usize = 64;
/// Open transactions per session.
const PER_SESSION: u64 = 500;

/// Measures both in one cluster. Returns the results for keys, and those for open transactions.
pub(super) async fn measure_memory(
    dir: &Path,
    args: &ScaleArgs,
) -> Result<(Vec<Measurement>, Vec<Measurement>)> {
    let cluster = Cluster::start(dir, args, Layout::default()).await?;
    let (mut by_keys, mut loaded) = (Vec::new(), 0);
    // Without the memory part, load only the keys that open transactions read and write.
    let key_counts = if args.has(Part::Memory) {
        args.memory_keys.clone()
    } else {
        vec![args.keys]
    };
    for count in ascending(&key_counts) {
        note(&format!("loading {count} keys"));
        load_users(
            &cluster,
            None,
            loaded..count,
            args.value_bytes as usize,
            args.seed,
        )
        .await?;
        loaded = count;
        sleep(SETTLE).await;
        by_keys.push(MemoryUse {
            count,
            rss_mb: cluster.resident_mb().rounded(10.0),
        });
    }
    let mut by_open = Vec::new();
    if args.has(Part::Transactions) {
        let most = args.open.iter().max().copied().unwrap_or_default();
        let client = cluster.client(usize::try_from(most.div_ceil(PER_SESSION)).unwrap_or(1))?;
        let mut open = Vec::new();
        for count in [0].into_iter().chain(ascending(&args.open)) {
            note(&format!("opening {count} transactions"));
            let numbers = open.len() as u64..count;
            open.extend(open_transactions(&client, numbers, loaded, args.value_bytes as usize).await?);
            by_open.push(MemoryUse {
                count,
                rss_mb: cluster.resident_mb().rounded(100.0),
            });
        }
    }
    let per_million = growth_per(&by_keys, 1e6).map(Measurement::MemoryPerMillionKeys);
    let per_thousand = growth_per(&by_open, 1e3).map(Measurement::MemoryPerThousandTransactions);
    let keys = args
        .has(Part::Memory)
        .then(|| by_keys.into_iter().map(Measurement::Memory));
    let keys = keys.into_iter().flatten().chain(per_million);
    let transactions = by_open
        .into_iter()
        .map(Measurement::Transactions)
        .chain(per_thousand);
    Ok((keys.collect(), transactions.collect()))
}

/// Opens transactions. Each reads one of the `loaded` keys and writes another.
async fn open_transactions(
    client: &Client,
    numbers: std::ops::Range<u64>,
    loaded: u64,
    value_bytes: usize,
) -> Result<Vec<Transaction>> {
    let opened = stream::iter(numbers).map(|number| async move {
        let transaction = client.begin(TxnOptions::default()).await?;
        transaction.get(keys::user(number % loaded.max(1))).await?;
        let value = vec![b'x'; value_bytes];
        transaction
            .put(keys::user((number + 1) % loaded.max(1)), value)
            .await?;
        Ok::<_, meridian_client::Error>(transaction)
    });
    let opened: Result<_, meridian_client::Error> = opened.buffer_unordered(AT_ONCE).try_collect().await;
    opened.map_err(Error::system("meridian", "cannot open a transaction"))
}

/// The memory of `count` more keys or transactions.
fn growth_per(memory: &[MemoryUse], count: f64) -> Option<MemoryGrowth> {
    let points: Vec<_> = memory
        .iter()
        .map(|memory| (memory.count as f64, memory.rss_mb))
        .collect();
    Some(MemoryGrowth {
        rss_mb: slopes(&points)?.times(count).rounded(100.0),
    })
}

#[cfg(test)]
mod tests {
    use super::super::by_role::ByRole;
    use super::*;

    #[test]
    fn growth_is_scaled_to_a_million_keys() {
        let memory = |count: u64| MemoryUse {
            count,
            rss_mb: ByRole::new(|_| 20.0 + count as f64 / 1e4),
        };
        let more = growth_per(&[memory(50_000), memory(100_000), memory(200_000)], 1e6).unwrap();
        assert_eq!((more.rss_mb.storage, more.rss_mb.total), (100.0, 500.0));
        assert_eq!(growth_per(&[memory(1)], 1e6), None);
    }
}
