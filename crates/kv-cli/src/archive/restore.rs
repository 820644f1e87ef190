//! `archive restore` and `fork`.

use meridian::archive::{Row, View, time};
use meridian::init::SecurityChoice;
use meridian::restore::{Step, Target};
use meridian_access::catalogue::RECORD_KEY;
use meridian_client::KeyRange;

use super::args::{Fork, Restore};
use super::{Running, beside, tables, warn_of_expiries, with_prefix};
use crate::args::Global;
use crate::failure::Failure;
use crate::shell::remark;
use crate::transfer::Progress;

/// The size of a slice of a view, roughly.
const SLICE_BYTES: u64 = 1 << 20;

pub(super) async fn restore(cluster: &Running<'_>, args: &Restore) -> Result<(), Failure> {
    args.data
        .as_deref()
        .map(crate::dev::check_directory)
        .transpose()?;
    let archive = cluster.open(&args.source).await?;
    let (target, mut next) = match (&args.data, &args.config) {
        (Some(dir), _) => (
            Target::Embedded(dir.clone()),
            format!("kv-cli dev --data {}", dir.display()),
        ),
        (_, Some(config)) => {
            let security = if args.insecure {
                SecurityChoice::Insecure
            } else if args.secure {
                SecurityChoice::Secure
            } else {
                SecurityChoice::Auto
            };
            let target = Target::Configured {
                config: config.clone(),
                node: args.node.clone(),
                security,
            };
            (
                target,
                format!("meridian serve --config {} --node NAME", config.display()),
            )
        }
        _ => return beside::restore(cluster.client().await?, &archive, args).await,
    };
    // `latest` has moved on since an interrupted run.
    let view = archive
        .view(args.at.0.or(target.begun_at().map_err(Failure::failed)?))
        .await?;
    let mut keys: Vec<KeyRange> = args.prefix.iter().map(|prefix| with_prefix(prefix)).collect();
    if !args.table.is_empty() {
        keys.extend(tables::keys(&view, args.database.as_deref(), &args.table).await?);
    }
    if keys.is_empty() {
        keys.push(KeyRange::all());
    }
    let mut progress = RestoreProgress::begin(&view, &keys);
    let mut report = |step: Step<'_>| match step {
        Step::Note(line) => progress.shown.remark(&line),
        Step::Wrote(rows) => progress.add(rows),
    };
    meridian::restore::restore(&view, &keys, &target, &mut report)
        .await
        .map_err(Failure::failed)?;
    progress.finish();
    if !keys.contains(&KeyRange::all()) {
        warn_of_expiries(&view).await?;
    }
    let users = KeyRange::point(RECORD_KEY.into());
    let had_users = !view.scan(users.clone()).collect().await?.is_empty();
    if had_users && !keys.iter().any(|keys| keys.includes(&users)) {
        remark(
            "users and roles come only with a complete restore: add them again with kv-cli user and kv-cli role",
        );
    }
    match &target {
        Target::Embedded(_) if had_users => {
            remark(&open_warning(true, "Start it with --secure"));
            next += " --secure";
        }
        Target::Embedded(_) => remark(&open_warning(false, "--secure turns them on")),
        Target::Configured { config, .. } if !target.requires_login().map_err(Failure::failed)? => {
            let advice = format!(
                "To turn them on, run meridian init --secure --config {}, and set mode = \"required\" in [cluster.tls]",
                config.display()
            );
            remark(&open_warning(had_users, &advice));
        }
        Target::Configured { .. } => {}
    }
    remark(&format!("start it with: {next}"));
    Ok(())
}

/// Says that a copy lets everyone in. A secured cluster whose only user is the first administrator
/// has stored no users, so the copy of any cluster gets a line.
fn open_warning(had_users: bool, advice: &str) -> String {
    let origin = if had_users {
        "WARNING: the archived cluster had users, but "
    } else {
        ""
    };
    format!(
        "{origin}without TLS and users the copy is open: everyone who reaches it can read and change everything. {advice}"
    )
}

/// Shows how far a restore has come through the keys.
pub(super) struct RestoreProgress {
    slices: Vec<KeyRange>,
    shown: Progress,
}

impl RestoreProgress {
    pub fn begin(view: &View, keys: &[KeyRange]) -> Self {
        remark(&format!(
            "restoring {} (commit timestamp {})",
            time::show(view.at()),
            view.at()
        ));
        let mut slices = view.slices();
        slices.retain(|slice| keys.iter().any(|keys| keys.overlaps(slice)));
        Self {
            shown: Progress::new("restored", Some(slices.len() as u64 * SLICE_BYTES)),
            slices,
        }
    }

    pub fn add(&mut self, rows: &[Row]) {
        let passed = self
            .slices
            .partition_point(|slice| rows.last().is_some_and(|row| slice.start.0 <= row.key));
        let bytes: usize = rows.iter().map(Row::bytes).sum();
        self.shown
            .add(rows.len() as u64, bytes as u64, passed as u64 * SLICE_BYTES);
    }

    pub fn finish(self) {
        self.shown.finish();
        remark(&self.shown.summary());
    }
}

/// Creates the fork unless it exists, and runs it like `dev`.
pub(crate) async fn fork(args: &Fork, global: &Global) -> Result<(), Failure> {
    crate::dev::check_directory(&args.dev.data)?;
    let options = crate::dev::options(&args.dev)?;
    // A wrong flag must not leave a fork and its pin behind.
    crate::dev::console_address(&args.dev)?;
    let location = Running::new(global).locate(&args.source).await?;
    let begun = Target::Embedded(options.data_dir.clone())
        .begun_at()
        .map_err(Failure::failed)?;
    let view = location.open().await?.view(args.at.0.or(begun)).await?;
    let id = meridian::embedded::fork(&options, location, &view)
        .await
        .map_err(Failure::failed)?;
    remark(&format!(
        "fork of {:?} at {}",
        view.archive(),
        time::show(view.at())
    ));
    remark(&match view.pin(&id).await {
        Ok(()) => format!("the archive keeps its files until: kv-cli archive unpin {id}"),
        Err(error) => format!("the fork works only while the archive retains this moment: {error}"),
    });
    drop(view);
    crate::dev::dev(&args.dev, global).await
}
