//! The promises of releases. Every state of `main` counts as a release.
//!
//! | module | files | checks |
//! |---|---|---|
//! | `data` | `VERSION/*.tar.gz`: data directories, packed by `make.sh` with that version's programs | they open completely |
//! | `interfaces` | `protos.txt`: interfaces that other versions rely on | none is removed or changed |
//! | `.ci/run exports` | `exports.txt`: all that `meridian` and `meridian-client` export | none is removed or changed |
//! | `client` | a program that uses the client library | it compiles |
//! | `operators` | `VERSION/cluster.toml` with every setting; `flags.txt` | the file is accepted, and no flag is removed |
//! | `upgrade` | | nodes of an older version and of this one work together |
//!
//! # Changing a format
//!
//! **Add a protobuf field** if you can. Messages, and the payloads of journal entries, are
//! protobuf: older programs skip unknown fields, and no version changes. The test `interfaces` adds
//! the field to `protos.txt`; commit it. The messages of `meridian.v1` are an exception: the client
//! exports them as structs that users can write out, so add a new message and call instead.
//!
//! If an older program must **not** skip a new field, make it refuse the message. A write set with
//! deleted ranges begins with a zero byte, which no protobuf message does; requests that delete
//! ranges name their attempt in a new field and leave the old one empty.
//!
//! A **new kind of journal entry** is refused by journal and storage nodes that do not know it.
//! Write it only when all nodes understand it: add a constant to `ClusterVersion` in
//! `crates/base/types`, raise `SUPPORTED`, and use the feature only while
//! `RangeMap::cluster_version` has reached it. Every service has the map; clients find the version
//! in the status of the nodes.
//!
//! A **new version** is the last resort. For messages it also prevents rolling upgrades, as
//! nodes accept only their own version. To add one:
//!
//! 1. Keep the code that reads the old version. Raise the constant: `SEGMENT_FORMAT`, `MARK_FORMAT`
//!    or `FORMAT` in `crates/kv/journal`, `FORMAT` in `store/encoding.rs` or `checkpoint/format.rs`
//!    of `crates/kv/storage`, `FORMAT` in `crates/sql/ir`, or `FORMAT_VERSION` in
//!    `crates/base/rpc`.
//! 2. Add a fixture: `make.sh BINARIES NAME` packs data directories written by the new program.
//!    `data` opens the fixtures of all versions and compares every record. For SQL it is a file
//!    beside `crates/sql/gateway/tests/it/formats.rs`. A format of single files has its fixture in
//!    the directory `fixtures` of its crate.
//! 3. Raise the release's number in `Cargo.toml`. Add it and the format to the tables in
//!    docs/storage.md, with the commit of the release before.

mod client;
mod data;
mod interfaces;
mod operators;
mod upgrade;
