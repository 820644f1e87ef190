//! The values of `put`: given, or read from a file or from standard input.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use meridian_types::limits::MAX_LARGE_VALUE_BYTES;
use tokio::io::AsyncReadExt;

use crate::failure::Failure;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The argument itself.
    Given(Vec<u8>),
    /// `-`
    StandardInput,
    /// `@FILE`
    File(PathBuf),
}

impl Source {
    /// `None` if the argument is the value itself.
    pub(crate) fn of(argument: &[u8]) -> Option<Self> {
        match argument {
            b"-" => Some(Self::StandardInput),
            [b'@', path @ ..] if !path.is_empty() => Some(Self::File(OsStr::from_bytes(path).into())),
            _ => None,
        }
    }

    /// All bytes, a final line break included.
    pub(crate) async fn read(self) -> Result<Vec<u8>, Failure> {
        let (mut value, limit) = (Vec::new(), MAX_LARGE_VALUE_BYTES as u64 + 1);
        let (name, read) = match self {
            Self::Given(value) => return Ok(value),
            Self::StandardInput => (
                "standard input".to_owned(),
                tokio::io::stdin().take(limit).read_to_end(&mut value).await,
            ),
            Self::File(path) => {
                let read = async {
                    tokio::fs::File::open(&path)
                        .await?
                        .take(limit)
                        .read_to_end(&mut value)
                        .await
                };
                (path.display().to_string(), read.await)
            }
        };
        match read {
            Ok(..=MAX_LARGE_VALUE_BYTES) => Ok(value),
            Ok(_) => Err(Failure::failed(format!(
                "{name} has more than {MAX_LARGE_VALUE_BYTES} bytes, the limit of a value"
            ))
            .advise("store it in parts, under several keys")),
            Err(error) => Err(
                Failure::failed(format!("cannot read the value from {name}: {error}"))
                    .advise("to store the argument itself, add --literal"),
            ),
        }
    }
}
