//! Communication between nodes and with clients: the code generated from `proto/`, the mapping of
//! errors to gRPC statuses, listeners, and the network layer that calls other nodes in the same
//! process, over TCP or in a simulation.
//!
//! Invariant: this crate does not know what a service does with a message.
#![forbid(unsafe_code)]

pub mod activity;
pub mod backoff;
pub mod batch;
pub mod carry;
pub mod closure_streams;
mod codec;
pub mod commit_observer;
pub mod committed;
pub mod convert;
pub mod descriptors;
pub mod direct;
pub mod disk;
pub mod disk_stall;
pub mod dormant;
mod env;
pub mod error;
pub mod fair;
pub mod figure;
pub mod groups;
pub mod guard;
pub mod handle;
pub mod journals;
pub mod listen;
pub mod locks;
pub mod lost_commits;
pub mod map_change;
pub mod members;
pub mod meta;
pub mod metered;
pub mod middleware;
pub mod network;
pub mod owner;
mod placement;
pub mod predicate;
pub mod running;
pub mod service;
pub mod shorten;
pub mod thread;
pub mod timeout;
mod trace;
pub mod write_set;

pub use backoff::Backoff;
pub use committed::{CommittedWatch, RecordStatus};
pub use env::{Env, FaultPoints};
pub use error::KvError;
pub use guard::Identity;
pub use listen::{Connection, ConnectionPolicy, Listener, Remote, serve, serve_with};
pub use network::{Dialer, Encryption, LocalCall, LocalNodes, Network, TcpDialer, Transport};
pub use service::{Service, ServiceFailure, Started};

pub use generated::meridian::internal::v1 as internal;
pub use generated::meridian::v1;

/// Nested like the proto packages, because the generated code refers to itself by these paths.
#[allow(missing_docs, clippy::all, clippy::pedantic, unused_qualifications)]
mod generated {
    pub mod meridian {
        pub mod v1 {
            tonic::include_proto!("meridian.v1");
        }
        pub mod internal {
            pub mod v1 {
                tonic::include_proto!("meridian.internal.v1");
            }
        }
    }
}

/// The encoded file descriptors of all protos, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The format version of messages between services and in sessions. Nodes refuse callers with
/// another version.
pub const FORMAT_VERSION: u32 = 1;
