//! Builds the binaries once, with the profile of the running test, and returns their paths.
//! `MERIDIAN_BINARIES` can name a directory with the binaries of another build instead.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The server binary.
pub fn meridian() -> PathBuf {
    directory().join("meridian")
}

/// The command line client.
pub fn kv_cli() -> PathBuf {
    directory().join("kv-cli")
}

/// `target/PROFILE`. The test binary itself is in `target/PROFILE/build/PACKAGE/HASH/out`.
fn directory() -> &'static Path {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| {
        if let Some(given) = std::env::var_os("MERIDIAN_BINARIES") {
            return given.into();
        }
        let test = std::env::current_exe().expect("the path of the running test");
        let directory = test
            .ancestors()
            .nth(5)
            .expect("a test below target/PROFILE")
            .to_owned();
        build(&directory);
        directory
    })
}

fn build(directory: &Path) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    // With the whole workspace and a test, dependencies get the features of `cargo test
    // --workspace`, whose build is then reused.
    cargo.args([
        "build",
        "--quiet",
        "--locked",
        "--workspace",
        "--bins",
        "--test",
        "end_to_end",
    ]);
    // Cargo sets variables about this package. Remove them, because build scripts that read them
    // would run again.
    for (name, _) in std::env::vars_os() {
        let is_about_package = name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"));
        if is_about_package {
            cargo.env_remove(name);
        }
    }
    if directory.file_name().is_some_and(|profile| profile == "release") {
        cargo.arg("--release");
    }
    if let Some(target) = directory.parent() {
        cargo.env("CARGO_TARGET_DIR", target);
    }
    let status = cargo.status().expect("cargo runs");
    assert!(status.success(), "cannot build the binaries: {status}");
}
