//! `archive list`, `archive verify` and `archive accept-gaps`.

use meridian::archive::{Archive, Kind, Span, time};
use meridian_types::Timestamp;

use crate::failure::Failure;
use crate::output::Printer;
use crate::shell::remark;
use crate::text::grouped;

const COLUMNS: [&str; 4] = ["what", "from", "to", "detail"];

pub(super) async fn list(archive: &Archive, printer: &mut Printer) -> Result<(), Failure> {
    let contents = archive.contents(Timestamp::ZERO).await?;
    let row = |what: &str, span: Span, detail| {
        vec![
            what.to_owned(),
            time::show(span.from),
            time::show(span.to),
            detail,
        ]
    };
    let windows = contents
        .windows()
        .into_iter()
        .map(|span| row("restorable", span, String::new()));
    let logged = contents
        .logged()
        .into_iter()
        .map(|span| row("transactions", span, String::new()));
    let checkpoints = contents
        .of(Kind::Checkpoint)
        .map(|file| row("checkpoint", file.span, format!("{} bytes", grouped(file.bytes))));
    let forks = contents
        .of(Kind::Pin)
        .map(|file| row("fork", file.span, file.tag.clone()));
    let rows: Vec<_> = windows.chain(logged).chain(checkpoints).chain(forks).collect();
    printer.records(&COLUMNS, &rows)?;
    let (files, bytes) = archive.size().await?;
    remark(&format!(
        "{archive:?}: cluster {}, {} files, {:.1} MB",
        archive.cluster(),
        grouped(files),
        bytes as f64 / 1e6
    ));
    Ok(())
}

pub(super) async fn verify(archive: &Archive, printer: &mut Printer) -> Result<(), Failure> {
    let mut count = 0_u64;
    let mut progress = |file: &meridian::archive::FileName| {
        count += 1;
        if count.is_multiple_of(1_000) {
            remark(&format!("verified up to {}", time::show(file.span.from)));
        }
    };
    let errors = archive.verify(&mut progress).await?;
    for error in &errors {
        printer.text(&error.to_string())?;
    }
    // The files alone cannot tell every loss from retention.
    for window in archive.contents(Timestamp::ZERO).await?.windows() {
        remark(&format!("the files cover the moments {window}"));
    }
    match errors.len() {
        0 => Ok(printer.text(&format!("all files of {archive:?} are intact"))?),
        count => Err(Failure::failed(format!("problems in {archive:?}: {count}"))),
    }
}

pub(super) async fn accept_gaps(archive: &Archive, printer: &mut Printer) -> Result<(), Failure> {
    let gaps = archive.accept_gaps().await?;
    if gaps.is_empty() {
        remark("the archive has no gap");
    }
    for gap in gaps {
        printer.text(&format!("accepted: the moments {gap} cannot be restored"))?;
    }
    Ok(())
}
