//! Writes the command that continues a failed import, ready to be pasted.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::args::{DEFAULT_BATCH, DEFAULT_PARALLEL, Import};
use super::read::delimiter_name;
use crate::args::{DEFAULT_TIMEOUT_S, Global};
use crate::output::Format;
use crate::text::{program, unix_word};
use crate::words;

/// Where the user has typed the command.
#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// In a Unix shell, with these options from flags, the environment and the profile.
    CommandLine(&'a Global),
    /// In the shell of `kv-cli`.
    Shell,
}

/// An option with its value: empty for a flag, `None` if it is not given.
type Setting = (&'static str, Option<OsString>);

/// The command with some options changed. `--skip` comes last, where scripts look for it.
pub(super) fn command(
    origin: Origin<'_>,
    args: &Import,
    format: Option<Format>,
    changes: &[(&'static str, String)],
    skip: u64,
) -> String {
    let quote = |word: &OsStr| match origin {
        Origin::CommandLine(_) => unix_word(word.as_bytes()),
        Origin::Shell => words::quote(word.as_bytes()),
    };
    let typed = |(name, value): Setting| {
        value.map(|value| match value.as_bytes() {
            [] => name.to_owned(),
            [b'-', ..] => format!("{name}={}", quote(&value)),
            _ => format!("{name} {}", quote(&value)),
        })
    };
    let mut line = Vec::new();
    if let Origin::CommandLine(global) = origin {
        line.push(program());
        line.extend(connection(global).into_iter().filter_map(typed));
    }
    let file = match args.file.as_os_str().as_bytes() {
        [b'-', _, ..] => Path::new(".").join(&args.file),
        _ => args.file.clone(),
    };
    line.push(format!("import {}", quote(file.as_os_str())));
    let mut settings = settings(args, format);
    for (name, value) in changes {
        let is_replaced = |old: &str| old == *name || *name == "--map" && ["--key", "--value"].contains(&old);
        settings.retain(|(old, _)| !is_replaced(old));
        settings.push((name, Some(value.into())));
    }
    if skip > 0 || changes.is_empty() {
        settings.retain(|(name, _)| *name != "--skip");
        settings.push(("--skip", text(Some(skip))));
    }
    line.extend(settings.into_iter().filter_map(typed));
    line.join(" ")
}

fn text(value: Option<impl ToString>) -> Option<OsString> {
    value.map(|value| value.to_string().into())
}

/// Includes what came from the environment, which may have been set for one command only.
fn connection(global: &Global) -> Vec<Setting> {
    let list = |items: &[String]| text((!items.is_empty()).then(|| items.join(",")));
    let timeout = global.timeout.as_secs_f64().to_string();
    vec![
        ("--endpoint", list(&global.endpoint)),
        ("--far-endpoint", list(&global.far_endpoint)),
        (
            "--timeout",
            text((timeout != DEFAULT_TIMEOUT_S).then_some(timeout)),
        ),
        ("--ca", global.ca.clone().map(Into::into)),
        ("--cert", global.cert.clone().map(Into::into)),
        ("--cert-key", global.cert_key.clone().map(Into::into)),
        ("--certs", global.certs.clone().map(Into::into)),
        ("--user", text(global.user.as_ref())),
        ("--profile", global.profile.clone().map(Into::into)),
    ]
}

fn settings(args: &Import, format: Option<Format>) -> Vec<Setting> {
    let reading = &args.reading;
    let format = format.map(|format| if format == Format::Csv { "csv" } else { "json" });
    vec![
        ("--format", text(format)),
        ("--key", text(reading.key.as_ref())),
        ("--value", text(reading.value.as_ref())),
        ("--delimiter", text(reading.delimiter.map(delimiter_name))),
        (
            "--encoding",
            text(reading.encoding.map(|encoding| encoding.name())),
        ),
        ("--no-header", reading.no_header.then(OsString::new)),
        ("--header-line", text(reading.header_line)),
        ("--map", reading.map.then(OsString::new)),
        ("--records", text(reading.records.as_ref())),
        ("--skip-errors", args.skip_errors.clone().map(Into::into)),
        (
            "--batch",
            text((args.batch != DEFAULT_BATCH).then_some(args.batch)),
        ),
        (
            "--parallel",
            text((args.parallel != DEFAULT_PARALLEL).then_some(args.parallel)),
        ),
    ]
}
