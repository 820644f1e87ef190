//! Chooses the version of the target by that of the source.

use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_types::version::OPTION;

use super::Migrate;
use super::server::{Server, identifier};
use crate::failure::Failure;
use crate::shell::remark;

/// The database that every cluster has.
const FIRST: &str = "meridian";

/// The version that suits a source best.
pub(super) fn wanted(source: &Server) -> u32 {
    if source.version() > 15 { 18 } else { 15 }
}

/// Connects to the target. A run that may begin a migration creates it if it is missing.
pub(super) async fn target(source: &Server, address: &Conninfo, args: &Migrate) -> Result<Server, Failure> {
    let missing = match Server::target(address).await {
        Ok(target) => return Ok(target),
        Err(failure) => failure,
    };
    let (name, mut first) = (address.get("dbname").unwrap_or(FIRST), address.clone());
    if !missing
        .what
        .contains(&format!("database \"{name}\" does not exist"))
        || first.set("dbname", FIRST).is_err()
    {
        return Err(missing);
    }
    let version = wanted(source);
    let statement = format!("CREATE DATABASE {} {OPTION} = {version}", identifier(name));
    if args.check || args.cutover || args.data_only {
        return Err(missing.advise(format!("to create it, run in Meridian: {statement}")));
    }
    Server::target(&first).await?.run(&statement).await?;
    remark(&format!("created the database {name}, of version {version}"));
    Server::target(address).await
}

/// Whether both databases have the privilege MAINTAIN. Otherwise `GRANT ALL` means more in one.
pub(super) fn moves_maintain(source: &Server, target: &Server) -> bool {
    source.version().min(target.version()) >= 17
}
