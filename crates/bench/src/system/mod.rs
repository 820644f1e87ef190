//! The systems that are compared, behind one small interface ([`System`] and [`Client`]). Each runs
//! with three nodes, except `dev` and single servers. Nothing here knows the workloads.

mod api;
pub(crate) mod conflicts;
mod dev;
mod disk;
mod etcd;
mod firewall;
mod kind;
mod meridian;
pub(crate) mod meridian_client;
mod nodes;
mod postgres;
mod process;
mod programs;
mod proxy;
mod region;
mod routes;
mod single;
mod sockets;
mod sql_session;

pub use api::{
    Client, ClientOptions, ComputeValues, MeridianOptions, Row, StartOptions, System, WatchedValues,
};
pub(crate) use disk::Disk;
pub(crate) use etcd::Etcd;
pub use firewall::{Block, Firewall};
pub use kind::SystemKind;
pub(crate) use meridian::{Servers, command};
pub(crate) use nodes::Nodes;
pub use process::{Process, output_of, wait_until_ready};
pub use programs::{Programs, default_dir};
pub use region::{Region, Regions};
pub use routes::free_addresses;
pub(crate) use single::{Cgroup, SingleServer};
pub use sql_session::{SqlSession, message_of};

use crate::error::{Error, Result};

/// Starts a system.
///
/// # Errors
/// Its programs are missing, or it does not become ready.
pub async fn start(kind: SystemKind, options: StartOptions) -> Result<Box<dyn System>> {
    std::fs::create_dir_all(&options.dir).map_err(Error::io("create the directory", &options.dir))?;
    Ok(match kind {
        SystemKind::Dev => Box::new(dev::Dev::start(options).await?),
        SystemKind::Meridian | SystemKind::MeridianTls => Box::new(Servers::start(kind, options).await?),
        SystemKind::Etcd => Box::new(Etcd::start(options).await?),
        SystemKind::Postgres => Box::new(postgres::Postgres::start(options).await?),
    })
}
