//! Statements.

use super::*;

#[derive(Debug, Clone, PartialEq)]
pub enum Statement {
    Dml(Dml),
    Ddl(Box<Ddl>),
    CreateDatabase(Box<CreateDatabase>),
    DropDatabase(Box<DropDatabase>),
    Subscription(Box<SubscriptionStatement>),
    Transaction(Transaction),
    /// `SET [LOCAL | SESSION] …`
    Set {
        local: bool,
        setting: Setting,
    },
    /// `RESET name`, or `RESET ALL` without one. Names are as in [`Setting::Variable`].
    Reset(Option<String>),
    /// `SHOW name`, or `SHOW ALL` without one.
    Show(Option<String>),
    /// There are no names for `ALL`.
    SetConstraints {
        names: Vec<QualifiedName>,
        deferred: bool,
    },
    Explain(Box<Explain>),
    Copy(Box<CopyStatement>),
    Prepare(Box<Prepare>),
    Execute(Box<Execute>),
    /// There is no name for `ALL`.
    Deallocate(Option<Ident>),
    Declare(Box<Declare>),
    /// `FETCH` or `MOVE`
    Fetch {
        cursor: Ident,
        direction: Direction,
        is_move: bool,
    },
    /// There is no name for `ALL`.
    Close(Option<Ident>),
    Discard(Discard),
    Lock(Box<Lock>),
    /// `VACUUM` or `ANALYZE`
    Vacuum(Box<Vacuum>),
    Cluster(Box<Cluster>),
    Do(Box<Do>),
    Checkpoint,
    Call(Box<Call>),
    Listen(Ident),
    Notify {
        channel: Ident,
        payload: Option<String>,
    },
    /// There is no channel for `*`.
    Unlisten(Option<Ident>),
    Unsupported(Box<Unsupported>),
}

/// A statement that changes the catalog of the current database.
#[derive(Debug, Clone, PartialEq)]
pub enum Ddl {
    CreateTable(CreateTable),
    CreateTableAs(CreateTableAs),
    /// Its source is a query.
    CreateMaterializedView(CreateTableAs),
    Refresh(Refresh),
    CreateIndex(CreateIndex),
    CreateView(CreateView),
    CreateTrigger(CreateTrigger),
    RenameTrigger {
        trigger: TriggerName,
        to: Ident,
    },
    DropTrigger {
        trigger: TriggerName,
        if_exists: bool,
        cascade: bool,
    },
    CreateSequence(CreateSequence),
    CreateEnum(CreateEnum),
    CreateCollation(CreateCollation),
    RefreshCollationVersion(QualifiedName),
    CreateSchema(CreateSchema),
    CreateExtension(CreateExtension),
    Routine(RoutineStatement),
    AlterTable(AlterTable),
    AlterObject(AlterObject),
    AlterSequence(AlterSequence),
    AlterEnum(AlterEnum),
    /// `ALTER LARGE OBJECT object OWNER TO owner`
    AlterLargeObject {
        object: Value,
        owner: Role,
    },
    /// `CREATE` or `ALTER` of another type than an enum.
    Type(TypeStatement),
    AlterDatabase(AlterDatabase),
    AlterRole(AlterRole),
    Role(RoleStatement),
    Policy(PolicyStatement),
    Publication(PublicationStatement),
    /// `ALTER EXTENSION name UPDATE [TO version]`
    UpdateExtension {
        name: Ident,
        version: Option<String>,
    },
    Drop(DropObjects),
    Truncate(Truncate),
    Comment(Comment),
    Reindex(Reindex),
    /// `GRANT` or `REVOKE`
    Grant(Grant),
    AlterDefaultPrivileges(AlterDefaultPrivileges),
    DropOwned {
        roles: Vec<Role>,
        cascade: bool,
    },
    ReassignOwned {
        roles: Vec<Role>,
        to: Role,
    },
}

/// A well-formed statement of a feature that Meridian lacks. [`Unsupported::outcome`] says what
/// running it does.
#[derive(Debug, Clone, PartialEq)]
pub struct Unsupported {
    /// The command tag, which names the feature: `LOAD`, `CREATE RULE`.
    pub tag: String,
    /// The object that it is about.
    pub object: Option<UnsupportedObject>,
}

/// An object of a kind that Meridian lacks.
#[derive(Debug, Clone, PartialEq)]
pub struct UnsupportedObject {
    /// In lower case, such as `foreign table`.
    pub kind: &'static str,
    /// With its schema, and with the arguments of a routine.
    pub name: String,
    /// The table of a trigger, rule or policy.
    pub table: Option<String>,
    pub if_exists: bool,
}
