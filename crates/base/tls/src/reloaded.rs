//! A value that is built from files, and reloaded after they have changed.
//!
//! There is no background task: the files are looked at when the value is used, at most once a
//! second. While they cannot be used, for example because only one of two was replaced yet, the
//! previous value stays.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use crate::Error;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Build<T> = Box<dyn Fn() -> Result<T, Error> + Send + Sync>;

/// The value and the files behind it.
pub(crate) struct Reloaded<T> {
    files: Vec<PathBuf>,
    build: Build<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// The files that the value was built from.
    built_from: Vec<Stamp>,
    /// The files that could not be used, so that the log names each failure once.
    refused: Vec<Stamp>,
    checked: Instant,
}

/// Changes when a file is written or replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stamp {
    modified: Option<SystemTime>,
    length: u64,
    #[cfg(unix)]
    inode: u64,
}

impl<T> Reloaded<T> {
    /// Builds the value for the first time.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        build: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        // Read the stamps first: a change during the build is then found at the next check.
        let built_from = stamps(&files);
        let state = State {
            value: Arc::new(build()?),
            refused: built_from.clone(),
            built_from,
            checked: Instant::now(),
        };
        Ok(Self {
            files,
            build: Box::new(build),
            state: Mutex::new(state),
        })
    }

    /// The value, built from the current files if they can be used.
    pub(crate) fn current(&self) -> Arc<T> {
        let mut state = self.state.lock();
        if state.checked.elapsed() < CHECK_INTERVAL {
            return state.value.clone();
        }
        state.checked = Instant::now();
        let found = stamps(&self.files);
        if found == state.built_from {
            return state.value.clone();
        }
        match (self.build)() {
            Ok(value) => {
                tracing::info!(files = ?self.files, "certificates renewed");
                state.value = Arc::new(value);
                state.built_from = found;
            }
            Err(error) => {
                if state.refused != found {
                    tracing::warn!(%error, "the new certificates cannot be used yet; the previous ones stay in use");
                }
                state.refused = found;
            }
        }
        state.value.clone()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let Ok(found) = std::fs::metadata(path) else {
            return Stamp::default();
        };
        Stamp {
            modified: found.modified().ok(),
            length: found.len(),
            #[cfg(unix)]
            inode: std::os::unix::fs::MetadataExt::ino(&found),
        }
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_follows_its_file_and_survives_an_unusable_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        std::fs::write(&path, "1").unwrap();
        let source = path.clone();
        let reloaded = Reloaded::new(vec![path.clone()], move || {
            let text = std::fs::read_to_string(&source).unwrap_or_default();
            text.parse::<u32>()
                .map_err(|_| Error::file(&source, "not a number"))
        })
        .unwrap();
        let look = || {
            let earlier = Instant::now().checked_sub(CHECK_INTERVAL).unwrap();
            reloaded.state.lock().checked = earlier;
            *reloaded.current()
        };
        assert_eq!(look(), 1);
        std::fs::write(&path, "no number").unwrap();
        assert_eq!(look(), 1);
        std::fs::write(&path, "23").unwrap();
        assert_eq!(look(), 23);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(look(), 23);
    }
}
