//! The recorded plans in `tests/plans`, one file for each pass of the optimizer.
//!
//! A record is a statement, a line `----`, and the lines of `EXPLAIN VERBOSE`. With the environment
//! variable `RECORD_PLANS`, the test writes the current plans into the files.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use meridian_sql::engine::{Engine, EngineSession, Options};

use crate::query::Value;
use crate::rows;
use crate::store::MemoryStore;

const SEPARATOR: &str = "\n----";

async fn record(session: &mut EngineSession, statement: &str) -> String {
    let plan = rows(session, &format!("EXPLAIN (VERBOSE, COSTS OFF) {statement}")).await;
    let mut lines = vec![format!("{statement}{SEPARATOR}")];
    for value in plan
        .unwrap_or_else(|error| panic!("{statement}: {error}"))
        .concat()
    {
        let Value::Text(line) = value else {
            panic!("{value:?} in a plan")
        };
        lines.push(line);
    }
    lines.join("\n")
}

#[tokio::test]
async fn plans_are_as_recorded() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plans");
    let engine = Engine::new(
        Arc::new(MemoryStore::default()),
        Arc::new(|| 0),
        Options::default(),
    );
    let mut session = engine.session("test", &[]).unwrap();
    rows(
        &mut session,
        &fs::read_to_string(directory.join("schema.sql")).unwrap(),
    )
    .await
    .unwrap();
    let is_recording = std::env::var_os("RECORD_PLANS").is_some();
    let paths = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let paths: Vec<_> = paths
        .filter(|path| path.extension() == Some("plan".as_ref()))
        .collect();
    assert!(!paths.is_empty());
    for path in paths {
        // Its lines would only distract from the other passes.
        let pushdown = if path.ends_with("storage.plan") {
            "on"
        } else {
            "off"
        };
        rows(&mut session, &format!("SET meridian.pushdown = {pushdown}"))
            .await
            .unwrap();
        let mut records = Vec::new();
        for expected in fs::read_to_string(&path).unwrap().trim_end().split("\n\n") {
            let found = record(&mut session, expected.split(SEPARATOR).next().unwrap()).await;
            assert!(
                is_recording || found == expected,
                "{}:\n{expected}\n\nis now\n\n{found}",
                path.display()
            );
            records.push(found);
        }
        if is_recording {
            fs::write(path, records.join("\n\n") + "\n").unwrap();
        }
    }
}
