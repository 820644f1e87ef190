//! What Tab offers: commands, their options, files and keys.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use meridian_client::{Client, KeyRange, ScanOptions};

use crate::command::{NAMES, SCAN_KEYWORDS, with_home};
use crate::statement;
use crate::words::{self, Word};

/// More would not fit on a screen.
const MAX_KEYS: usize = 60;
/// The prompt does not react while the cluster is asked.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// What may stand at the cursor.
#[derive(Default)]
struct Expected {
    words: Vec<String>,
    keys: bool,
    files: bool,
}

/// Where the last word of `typed` begins, and what may replace it.
pub(super) fn complete(typed: &str, client: &Client) -> (usize, Vec<String>) {
    let Some((before, start, begun)) = words::unfinished(typed) else {
        return (typed.len(), Vec::new());
    };
    if let ([name, _], [b'@', path @ ..]) = (&before[..], &begun[..])
        && name.is("put")
    {
        return (start, files(path).iter().map(|file| format!("@{file}")).collect());
    }
    let expected = expected(&before, &begun);
    let fitting = expected
        .words
        .iter()
        .filter(|word| word.as_bytes().starts_with(&begun.to_ascii_lowercase()));
    let mut found: Vec<_> = fitting.map(|word| format!("{word} ")).collect();
    if expected.files {
        found.extend(files(&begun));
    }
    if expected.keys {
        // The line editor is synchronous, and the other threads of the runtime serve the call.
        let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, keys(client, &begun));
        let keys = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(lookup));
        found.extend(keys.ok().flatten().unwrap_or_default());
    }
    (start, found)
}

fn expected(before: &[Word], begun: &[u8]) -> Expected {
    let words = |words: &[&str]| Expected {
        words: words.iter().map(|word| (*word).to_owned()).collect(),
        ..Expected::default()
    };
    let (name, arguments) = match before {
        [] => return words(NAMES),
        [first, name, rest @ ..] if first.is("trace") => (name, rest),
        [name, rest @ ..] => (name, rest),
    };
    let name = String::from_utf8_lossy(&name.bytes).to_lowercase();
    let follows = |option| arguments.last().is_some_and(|word| word.is(option));
    match (name.as_str(), arguments.len()) {
        _ if begun.starts_with(b"--") => Expected {
            words: options(&name),
            ..Expected::default()
        },
        _ if follows("--format") => words(&["table", "json", "csv", "raw"]),
        _ if follows("--limit") || follows("limit") => words(&[]),
        _ if follows("--prefix") => Expected {
            keys: true,
            ..words(&[])
        },
        ("help", 0) => words(NAMES),
        ("begin", _) => words(&["serializable", "read only", "at", "stale"]),
        ("rollback", 0) => words(&["to"]),
        ("trace", 0) => words(&[
            "on", "off", "begin", "get", "put", "add", "min", "max", "del", "delrange", "scan", "count",
        ]),
        ("fault", 0) => words(&["cut", "heal", "kill", "restart", "show"]),
        ("lease", 0) => words(&["grant", "renew", "keep-alive", "revoke", "keys", "list"]),
        ("region", 0) => words(&["drain", "undrain"]),
        ("get", 1) => Expected {
            keys: true,
            ..words(&["for update"])
        },
        ("scan", count) => Expected {
            keys: count < 2,
            ..words(&SCAN_KEYWORDS)
        },
        ("get" | "del", _)
        | ("put" | "add" | "min" | "max" | "split" | "merge", 0)
        | ("ttl" | "lock" | "elect" | "unlock" | "guard" | "leader", 0)
        | ("count" | "delrange" | "watch", 0 | 1) => Expected {
            keys: true,
            ..words(&[])
        },
        ("import" | "export", _) => Expected {
            files: true,
            ..words(&[])
        },
        _ => words(&[]),
    }
}

fn options(name: &str) -> Vec<String> {
    let definitions = statement::definitions();
    let own = definitions
        .find_subcommand(name)
        .into_iter()
        .flat_map(clap::Command::get_arguments);
    own.filter_map(clap::Arg::get_long)
        .chain(["format"])
        .map(|option| format!("--{option}"))
        .collect()
}

/// The first committed keys with the prefix, and the last. The editor inserts what all candidates
/// begin with, which without the last one could exclude keys.
async fn keys(client: &Client, prefix: &[u8]) -> Option<Vec<String>> {
    let scan = |limit: usize, reverse| {
        let options = ScanOptions {
            limit: Some(limit as u64),
            reverse,
            keys_only: true,
            ..ScanOptions::default()
        };
        client.scan(KeyRange::prefix(prefix.into()), options)
    };
    let mut rows = scan(MAX_KEYS, false).await.ok()?;
    if rows.len() == MAX_KEYS {
        rows.pop();
        rows.extend(scan(1, true).await.ok()?);
    }
    Some(
        rows.iter()
            .map(|row| format!("{} ", words::quote(row.key.as_ref())))
            .collect(),
    )
}

fn files(begun: &[u8]) -> Vec<String> {
    let begun = with_home(begun);
    let (dir, start) = begun.split_at(
        begun
            .iter()
            .rposition(|byte| *byte == b'/')
            .map_or(0, |at| at + 1),
    );
    let entries = Path::new(".")
        .join(OsStr::from_bytes(dir))
        .read_dir()
        .into_iter()
        .flatten()
        .flatten();
    let mut found: Vec<_> = entries
        .filter(|entry| entry.file_name().as_bytes().starts_with(start))
        .map(|entry| {
            let path = words::quote(&[dir, entry.file_name().as_bytes()].concat());
            path + if entry.path().is_dir() { "/" } else { " " }
        })
        .collect();
    found.sort();
    found
}
