//! Removes the files that no retained moment needs.
//!
//! ```text
//! monthly      daily   pinned            anchor    head - keep                  head
//! [c]          [c]     [c───]            [c────────────|───────[c────────────────]
//! ```
//! Age counts from the end of the archive, not from the clock: an archive that gets no new data
//! loses none. Checkpoints go before the files that they need, so every step leaves a valid
//! archive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::civil::Date;
use meridian_types::Timestamp;

use crate::archive::Archive;
use crate::contents::Contents;
use crate::error::Result;
use crate::gaps;
use crate::name::{FileName, Kind, PARTS, Span, tag_time};
use crate::settings::{DAY, Settings};
use crate::time::civil;

/// Parts without an index may belong to a layer that is being written, unless they are this old.
pub(crate) const ABANDONED_AFTER: Duration = DAY.saturating_mul(4);

/// The spans whose files stay. `None`: everything stays.
fn retained(contents: &Contents, settings: &Settings) -> Option<Vec<Span>> {
    let horizon = contents.head()?.saturating_sub(settings.keep);
    let checkpoints: Vec<Span> = contents
        .usable_checkpoints()
        .iter()
        .map(|(file, _)| file.span)
        .collect();
    let anchor = checkpoints.iter().rfind(|span| span.to <= horizon)?;
    let mut spans = vec![Span {
        from: anchor.from,
        to: Timestamp::MAX,
    }];
    let mut keep_first_of = |count: u32, period: fn(Date) -> (i16, i16)| {
        // The first, because a later checkpoint then never displaces one that was promised.
        let dated = checkpoints
            .iter()
            .rev()
            .map(|span| (period(civil(span.to).date()), *span));
        let first: BTreeMap<_, _> = dated.collect();
        spans.extend(first.into_values().rev().take(count as usize));
    };
    keep_first_of(settings.keep_daily, |day| (day.year(), day.day_of_year()));
    keep_first_of(settings.keep_weekly, |day| {
        (day.iso_week_date().year(), day.iso_week_date().week().into())
    });
    keep_first_of(settings.keep_monthly, |day| (day.year(), day.month().into()));
    spans.extend(contents.of(Kind::Pin).map(|pin| pin.span));
    Some(spans)
}

/// The files that can go, in the order in which they may.
fn expired<'a>(contents: &'a Contents, settings: &Settings) -> Vec<&'a FileName> {
    let Some(retained) = retained(contents, settings) else {
        return Vec::new();
    };
    let is_needed = |file: &FileName, kept: &Span| match file.kind {
        // Packing removes recent files.
        Kind::Pin | Kind::Recent => true,
        Kind::Checkpoint => kept.from <= file.span.from && file.span.to <= kept.to,
        Kind::Delta(_) => kept.from < file.span.to && file.span.to <= kept.to,
        Kind::Log => kept.from <= file.span.to && file.span.from < kept.to,
    };
    let is_retained = |file: &&FileName| retained.iter().any(|kept| is_needed(file, kept));
    let (left, mut expired): (Vec<_>, Vec<_>) = contents.files().iter().partition(is_retained);
    let left = Contents::new(left.into_iter().cloned().collect());
    assert!(
        !left.usable_checkpoints().is_empty(),
        "pruning leaves no checkpoint to restore from"
    );
    expired.sort_by_key(|file| std::cmp::Reverse(file.kind));
    expired
}

impl Archive {
    /// Removes what the settings do not retain.
    pub(crate) async fn prune(&self, settings: &Settings) -> Result<()> {
        let contents = self.contents(Timestamp::ZERO).await?;
        let expired = expired(&contents, settings);
        if let Some(head) = contents.head().filter(|_| !expired.is_empty()) {
            // With a longer retention, these moments would later count as lost.
            self.waive(gaps::until(head.saturating_sub(settings.keep)))
                .await?;
        }
        for file in expired {
            self.objects.delete(&file.to_string()).await?;
            if file.kind.has_parts() {
                self.delete_parts(&file.tag).await?;
            }
        }
        let indexed: BTreeSet<&String> = contents.files().iter().map(|file| &file.tag).collect();
        let abandoned = contents
            .head()
            .unwrap_or_default()
            .saturating_sub(ABANDONED_AFTER);
        for tag in self.objects.directories(PARTS).await? {
            if !indexed.contains(&tag) && tag_time(&tag).is_some_and(|begun| begun < abandoned) {
                self.delete_parts(&tag).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn delete_parts(&self, tag: &str) -> Result<()> {
        let parts = self.objects.list(&format!("{PARTS}/{tag}"), "").await?;
        self.delete(parts.into_iter().map(|part| part.path).collect())
            .await
    }

    /// Lets the files of a fork expire. Returns whether a fork with this id had pinned any.
    pub async fn unpin(&self, id: &str) -> Result<bool> {
        let pins = self.list(&[Kind::Pin], Timestamp::ZERO).await?;
        let own = pins.files().iter().filter(|pin| pin.tag == id);
        let paths: Vec<String> = own.map(FileName::to_string).collect();
        let was_pinned = !paths.is_empty();
        self.delete(paths).await.map(|()| was_pinned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_year_of_daily_pruning_leaves_the_window_and_the_first_of_each_period() {
        let settings = Settings {
            keep: 2 * DAY,
            keep_daily: 5,
            keep_weekly: 3,
            keep_monthly: 3,
            ..Settings::default()
        };
        let new_year = crate::time::parse("2026-01-01").unwrap();
        let hour = |hour: u32| new_year.saturating_add(DAY / 24 * hour);
        let file = |kind, from, to| FileName {
            span: Span {
                from: hour(from),
                to: hour(to),
            },
            kind,
            bytes: 0,
            tag: String::new(),
        };
        let mut files = Vec::new();
        for midnight in (0..365).map(|day| day * 24) {
            files.push(file(Kind::Checkpoint, midnight + 1, midnight + 2));
            files.extend([midnight, midnight + 12].map(|from| file(Kind::Log, from, from + 12)));
            let contents = Contents::new(files.clone());
            let expired = expired(&contents, &settings);
            files.retain(|file| !expired.contains(&file));
        }
        let windows = Contents::new(files).windows();
        let days: Vec<_> = windows
            .iter()
            .map(|window| civil(window.from).date().to_string().split_off(5))
            .collect();
        assert_eq!(
            days,
            [
                "10-01", "11-01", "12-01", "12-14", "12-21", "12-27", "12-28", "12-29"
            ]
        );
        assert_eq!(windows.last().unwrap().to, hour(365 * 24));
    }
}
