//! What each RPC requires of its caller. A call that is not listed is refused.

/// What a caller needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Nothing, not even an encrypted connection: the answer says only whether the node is ready.
    Nothing,
    /// An encrypted connection.
    Encryption,
    /// To be a user. The service itself checks what the user may do.
    User,
    /// The permission STATUS.
    Status,
    /// The permission ADMIN.
    Admin,
    /// The permission ARCHIVE or ADMIN.
    Archive,
    /// To be a node of the cluster. Users are refused whatever they may do.
    Node,
}

const RPCS: &[(&str, Requirement)] = &[
    ("/grpc.health.v1.Health/", Requirement::Nothing),
    ("/grpc.reflection.v1.ServerReflection/", Requirement::Encryption),
    (
        "/grpc.reflection.v1alpha.ServerReflection/",
        Requirement::Encryption,
    ),
    ("/meridian.internal.v1.", Requirement::Node),
    ("/meridian.v1.Access/Login", Requirement::Encryption),
    ("/meridian.v1.Access/ListAccess", Requirement::Admin),
    // Users may change their own passwords.
    ("/meridian.v1.Access/ChangeAccess", Requirement::User),
    ("/meridian.v1.Admin/ClusterStatus", Requirement::Status),
    ("/meridian.v1.Admin/ChangeRanges", Requirement::Admin),
    ("/meridian.v1.Admin/DecommissionNode", Requirement::Admin),
    ("/meridian.v1.Admin/RaiseVersion", Requirement::Admin),
    ("/meridian.v1.Archive/GetArchive", Requirement::Archive),
    ("/meridian.v1.Archive/SetArchive", Requirement::Archive),
    ("/meridian.v1.Faults/Inject", Requirement::Admin),
    ("/meridian.v1.Kv/Session", Requirement::User),
    ("/meridian.v1.Kv/Begin", Requirement::User),
    ("/meridian.v1.Kv/Get", Requirement::User),
    ("/meridian.v1.Kv/BatchGet", Requirement::User),
    ("/meridian.v1.Kv/Scan", Requirement::User),
    ("/meridian.v1.Kv/Put", Requirement::User),
    ("/meridian.v1.Kv/Delete", Requirement::User),
    ("/meridian.v1.Kv/DeleteRange", Requirement::User),
    ("/meridian.v1.Kv/ClearRange", Requirement::User),
    ("/meridian.v1.Kv/Atomic", Requirement::User),
    ("/meridian.v1.Kv/Expire", Requirement::User),
    ("/meridian.v1.Kv/Savepoint", Requirement::User),
    ("/meridian.v1.Kv/RollbackTo", Requirement::User),
    ("/meridian.v1.Kv/Commit", Requirement::User),
    ("/meridian.v1.Kv/Rollback", Requirement::User),
    ("/meridian.v1.Kv/Execute", Requirement::User),
    ("/meridian.v1.Kv/Lease", Requirement::User),
    ("/meridian.v1.Kv/Outcome", Requirement::User),
    ("/meridian.v1.Kv/Watch", Requirement::User),
    ("/meridian.v1.LostCommits/Dismiss", Requirement::Admin),
    ("/meridian.v1.Node/Status", Requirement::Status),
    ("/meridian.v1.Verifier/Verify", Requirement::Admin),
];

/// What a call requires. `None` if it is not listed. Names that end with `/` or `.` stand for all
/// calls that begin with them.
pub fn requirement(path: &str) -> Option<Requirement> {
    let is_it = |name: &str| match name.ends_with(['/', '.']) {
        true => path.starts_with(name),
        false => path == name,
    };
    let found = RPCS.iter().find(|(name, _)| is_it(name));
    found.map(|(_, requirement)| *requirement)
}
