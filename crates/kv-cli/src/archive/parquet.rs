//! `archive export`: writes one row of Parquet for each change.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use meridian::archive::{Archive, Span, Transactions};
use meridian_client::{KeyRange, Timestamp};
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, DataType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;

use super::args::Export;
use super::{public, with_prefix};
use crate::failure::Failure;
use crate::shell::remark;
use crate::transfer::Progress;

const SCHEMA: &str = "message changes {
    optional int64 time (TIMESTAMP(MICROS, true));
    optional int64 commit_timestamp;
    optional binary transaction_id (STRING);
    optional binary operation (STRING);
    optional binary key;
    optional binary value;
    optional binary end_key;
}";
/// The size of a row group in memory.
const GROUP_BYTES: usize = 32 << 20;

struct Change {
    commit: i64,
    /// The columns from `transaction_id` on.
    binary: [Option<Bytes>; 5],
}

pub(super) async fn export(archive: &Archive, args: &Export) -> Result<(), Failure> {
    let logged = archive.contents(args.after.unwrap_or_default()).await?.logged();
    let last = logged
        .iter()
        .rfind(|span| span.from < args.until.0.unwrap_or(Timestamp::MAX));
    let from = args
        .after
        .or(last.map(|span| span.from))
        .unwrap_or(archive.began());
    let transactions = archive.transactions(from, args.until.0).await?;
    let span = Span {
        from,
        to: transactions.until(),
    };
    if span.to < span.from {
        return Err(Failure::usage(format!("the time {span} runs backwards")));
    }
    let keys = public(&with_prefix(args.prefix.as_deref().unwrap_or_default()));
    let keys = keys.ok_or_else(|| Failure::usage("these keys are reserved for the system"))?;
    let file = File::create(&args.file)
        .map_err(|error| Failure::failed(format!("{}: {error}", args.file.display())))?;
    let mut progress = Progress::new("exported", None);
    write(file, transactions, &keys, &mut progress).await?;
    progress.finish();
    remark(&format!(
        "{}\nthe changes {span}; continue with --after {}",
        progress.summary(),
        span.to
    ));
    Ok(())
}

async fn write(
    file: File,
    mut transactions: Transactions,
    keys: &KeyRange,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let unwritten = |error| Failure::failed(format!("the Parquet file cannot be written: {error}"));
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .build();
    let schema = parse_message_type(SCHEMA).map_err(unwritten)?;
    let mut writer =
        SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties)).map_err(unwritten)?;
    let (mut group, mut bytes) = (Vec::new(), 0);
    while let Some(transaction) = transactions.next().await? {
        let (changes, id) = (
            transaction.changes().map_err(Failure::failed)?,
            Bytes::from(transaction.id.to_string()),
        );
        let cleared = changes.cleared.into_iter().filter(|range| range.overlaps(keys));
        let cleared = cleared.map(|range| {
            (
                "delete_range",
                [Some(range.start.0), None, range.end.map(|end| end.0)],
            )
        });
        let writes = changes
            .writes
            .into_iter()
            .filter(|write| keys.contains(&write.key.0));
        let writes = writes.map(|write| {
            (
                if write.value.is_some() { "put" } else { "delete" },
                [Some(write.key.0), write.value, None],
            )
        });
        for (operation, fields) in cleared.chain(writes) {
            let size: usize = fields.iter().flatten().map(Bytes::len).sum();
            // Copied, because a few selected changes would keep whole files in memory.
            let [key, value, end] = fields.map(|field| field.as_deref().map(Bytes::copy_from_slice));
            group.push(Change {
                commit: transaction.commit.0.cast_signed(),
                binary: [Some(id.clone()), Some(operation.into()), key, value, end],
            });
            bytes += size + size_of::<Change>();
            progress.add(1, size as u64, writer.bytes_written() as u64);
        }
        if bytes >= GROUP_BYTES {
            write_group(&mut writer, &std::mem::take(&mut group)).map_err(unwritten)?;
            bytes = 0;
        }
    }
    write_group(&mut writer, &group).map_err(unwritten)?;
    writer.close().map(drop).map_err(unwritten)
}

fn write_group(writer: &mut SerializedFileWriter<File>, changes: &[Change]) -> Result<(), ParquetError> {
    let Some(first) = changes.first() else {
        return Ok(());
    };
    let mut group = writer.next_row_group()?;
    for nanos in [1_000, 1] {
        write_column::<Int64Type>(
            &mut group,
            changes.iter().map(|change| Some(change.commit / nanos)).collect(),
        )?;
    }
    for column in 0..first.binary.len() {
        let values = changes
            .iter()
            .map(|change| change.binary[column].clone().map(ByteArray::from));
        write_column::<ByteArrayType>(&mut group, values.collect())?;
    }
    group.close().map(drop)
}

fn write_column<T: DataType>(
    group: &mut SerializedRowGroupWriter<'_, File>,
    values: Vec<Option<T::T>>,
) -> Result<(), ParquetError> {
    let mut column = group
        .next_column()?
        .ok_or_else(|| ParquetError::General("too many columns".to_owned()))?;
    let defined: Vec<i16> = values.iter().map(|value| value.is_some().into()).collect();
    let values: Vec<T::T> = values.into_iter().flatten().collect();
    column.typed::<T>().write_batch(&values, Some(&defined), None)?;
    column.close()
}
