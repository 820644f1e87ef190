//! Compiles `proto/` without protoc.

use std::path::PathBuf;

const PROTO_ROOT: &str = "../../../proto";
const FILES: [&str; 16] = [
    "meridian/v1/kv.proto",
    "meridian/v1/admin.proto",
    "meridian/v1/faults.proto",
    "meridian/v1/access.proto",
    "meridian/v1/archive.proto",
    "meridian/v1/verify.proto",
    "meridian/v1/lost_commits.proto",
    "meridian/internal/v1/journal.proto",
    "meridian/internal/v1/divergence.proto",
    "meridian/internal/v1/adjudicator.proto",
    "meridian/internal/v1/meta.proto",
    "meridian/internal/v1/storage.proto",
    "meridian/internal/v1/access.proto",
    "meridian/internal/v1/archive.proto",
    "meridian/internal/v1/sql.proto",
    "meridian/internal/v1/disk.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={PROTO_ROOT}");
    let descriptors = protox::compile(FILES, [PROTO_ROOT])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(
        out.join("descriptors.bin"),
        prost::Message::encode_to_vec(&descriptors),
    )?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::MessageCodec")
        .compile_fds(descriptors)?;
    Ok(())
}
