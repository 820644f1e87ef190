//! Parses the address of an archive.

use std::path::{Path, PathBuf};

/// Where an archive is.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Directory(PathBuf),
    Bucket(Bucket),
}

/// `s3://BUCKET/PREFIX?endpoint=URL&region=NAME&credentials=instance`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub name: String,
    pub prefix: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Whether the machine's metadata service may be asked for credentials.
    pub uses_instance_role: bool,
}

impl Address {
    pub fn parse(url: &str) -> Result<Self, String> {
        match url.split_once("://") {
            None if !url.is_empty() => Ok(Self::Directory(url.into())),
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            Some(("s3", rest)) => Bucket::parse(rest).map(Self::Bucket),
            _ => Err(format!(
                "{url:?} is no place for an archive: name a directory, or s3://BUCKET/PREFIX"
            )),
        }
    }
}

impl Bucket {
    fn parse(text: &str) -> Result<Self, String> {
        let (place, options) = text.split_once('?').unwrap_or((text, ""));
        let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
        if !is_name(name) {
            // The text is not repeated, because it may contain a password.
            return Err(
                "s3:// must be followed by the name of a bucket. Name a server with ?endpoint=URL, and \
                        give credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                    .to_owned(),
            );
        }
        let mut bucket = Self {
            name: name.to_owned(),
            prefix: prefix.trim_matches('/').to_owned(),
            ..Self::default()
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=').unwrap_or((option, "")) {
                ("endpoint", url) if is_endpoint(url) => bucket.endpoint = Some(url.to_owned()),
                ("region", region) if is_name(region) => bucket.region = Some(region.to_owned()),
                ("credentials", "instance") => bucket.uses_instance_role = true,
                (other, _) => {
                    return Err(format!(
                        "the option {other:?} of s3://{place} is not valid: there are endpoint=https://HOST:PORT, \
                         region=NAME and credentials=instance"
                    ));
                }
            }
        }
        Ok(bucket)
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|char| char.is_ascii_alphanumeric() || "-._".contains(char))
}

/// The client of the object store panics on an address that either parser refuses.
pub(super) fn is_endpoint(text: &str) -> bool {
    let is_http = |url: reqwest::Url| ["http", "https"].contains(&url.scheme());
    text.parse().is_ok_and(is_http) && text.parse::<tonic::transport::Uri>().is_ok()
}

/// The same address, with a relative directory taken from `base`.
pub fn resolve(url: &str, base: &Path) -> String {
    match Address::parse(url) {
        Ok(Address::Directory(dir)) => {
            let dir = base.join(dir);
            std::path::absolute(&dir).unwrap_or(dir).display().to_string()
        }
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_addresses_are_refused_without_repeating_secrets() {
        for url in [
            "",
            "gs://b",
            "s3://",
            "s3://id:hush@b",
            "s3://b?secret=hush",
            "s3://b?endpoint=host:9000",
        ] {
            assert!(!Address::parse(url).unwrap_err().contains("hush"), "{url}");
        }
        assert_eq!(resolve("backup", Path::new("/etc")), "/etc/backup");
        assert_eq!(resolve("file:///backup", Path::new("/etc")), "/backup");
        assert_eq!(
            resolve("s3://b/p?region=r", Path::new("/etc")),
            "s3://b/p?region=r"
        );
    }
}
