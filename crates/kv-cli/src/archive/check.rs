//! `archive check`: restores a sample as a real restore does, and compares it with the cluster.

use meridian::archive::time;
use meridian::embedded::{Cluster, Options};
use meridian::restore::{Target, restore};
use meridian_client::{Client, KeyRange, Row, ScanOptions, Timestamp, TxnOptions};
use rand::seq::IteratorRandom;

use super::args::Check;
use super::{Running, control, public};
use crate::failure::{Code, Failure};
use crate::output::Printer;
use crate::text::grouped;

pub(super) async fn check(cluster: &Running<'_>, args: &Check, printer: &mut Printer) -> Result<(), Failure> {
    let (client, archive) = (cluster.client().await?, cluster.open(&args.source).await?);
    let at = match args.at {
        Some(moment) => moment.0,
        None => Some(control::reach_present_soon(client).await?),
    };
    let view = archive.view(at).await?;
    let slices = if args.all {
        vec![KeyRange::all()]
    } else {
        view.slices()
    };
    let sample = slices
        .iter()
        .filter_map(public)
        .sample(&mut rand::rng(), args.sample.into());
    let dir = tempfile::Builder::new().prefix("meridian-check-").tempdir()?;
    restore(
        &view,
        &sample,
        &Target::Embedded(dir.path().to_owned()),
        &mut |_| {},
    )
    .await
    .map_err(Failure::failed)?;
    let restored = Cluster::start(Options::new(dir.path()))
        .await
        .map_err(Failure::failed)?;
    let compared = compare(client, &restored.client()?, &sample, view.at()).await;
    restored.shutdown().await;
    let count = compared.map_err(|failure| match failure.code {
        Code::Conflict => Failure::failed(failure.what)
            .advise("the cluster has forgotten that moment: check a later one, or a smaller sample"),
        _ => failure,
    })?;
    Ok(printer.text(&format!(
        "the restore equals the cluster at {}: {} keys in {} of {} ranges",
        time::show(view.at()),
        grouped(count),
        sample.len(),
        slices.len()
    ))?)
}

/// Compares keys, values and commit timestamps. Returns the number of keys.
async fn compare(
    running: &Client,
    restored: &Client,
    sample: &[KeyRange],
    at: Timestamp,
) -> Result<u64, Failure> {
    let (then, now) = (
        running.begin(TxnOptions::at(at)).await?,
        restored.begin(TxnOptions::read_only()).await?,
    );
    let mut count = 0;
    for range in sample {
        let mut expected = then.scan(range.clone(), ScanOptions::default()).await?;
        let mut found = now.scan(range.clone(), ScanOptions::default()).await?;
        loop {
            match (expected.next().await?, found.next().await?) {
                (None, None) => break,
                (expected, found) if expected == found => count += 1,
                (expected, found) => return Err(difference(expected, found, at)),
            }
        }
    }
    Ok(count)
}

fn difference(expected: Option<Row>, found: Option<Row>, at: Timestamp) -> Failure {
    let shown = |row: Option<Row>| match row {
        Some(row) => format!(
            "{} ({} bytes, committed at {})",
            row.key,
            row.value.len(),
            row.timestamp
        ),
        None => "no further key".to_owned(),
    };
    Failure::failed(format!(
        "the restore differs at {}: it has {} where the cluster has {}",
        time::show(at),
        shown(found),
        shown(expected)
    ))
    .advise("if this is the archive of this cluster, keep it, and begin a new one: kv-cli archive start URL")
}
