//! Definitions of objects other than tables and indexes, and privileges.

use super::*;

/// The kinds of objects that Meridian has. Schemas, databases and extensions have plain names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectKind {
    Table,
    Index,
    View,
    MaterializedView,
    Sequence,
    Type,
    Domain,
    Collation,
    Schema,
    Database,
    Extension,
}

impl ObjectKind {
    /// The keyword in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Index => "index",
            Self::View => "view",
            Self::MaterializedView => "materialized view",
            Self::Sequence => "sequence",
            Self::Type => "type",
            Self::Domain => "domain",
            Self::Collation => "collation",
            Self::Schema => "schema",
            Self::Database => "database",
            Self::Extension => "extension",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Role {
    Named(Ident),
    /// `CURRENT_USER` or `CURRENT_ROLE`
    CurrentUser,
    SessionUser,
    Public,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateView {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub persistence: Persistence,
    pub columns: Vec<Ident>,
    /// `WITH CHECK OPTION` is among them, as `check_option = cascaded` or `local`.
    pub parameters: Vec<Parameter>,
    /// That of a `RECURSIVE` view is already wrapped in `WITH RECURSIVE`.
    pub query: Box<Query>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateSequence {
    pub name: QualifiedName,
    pub persistence: Persistence,
    pub if_not_exists: bool,
    pub options: Vec<SequenceOption>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AlterSequence {
    pub name: QualifiedName,
    pub if_exists: bool,
    pub options: Vec<SequenceOption>,
}

/// An option of a sequence. The parser refuses a list that has one twice.
#[derive(Debug, Clone, PartialEq)]
pub enum SequenceOption {
    As(Box<TypeName>),
    Increment(i64),
    /// There is no value for `NO MINVALUE`.
    MinValue(Option<i64>),
    MaxValue(Option<i64>),
    Start(i64),
    Restart(Option<i64>),
    Cache(i64),
    Cycle(bool),
    /// A table and its column, or `NONE`.
    OwnedBy(Option<(QualifiedName, Ident)>),
    /// Only for identity columns.
    SequenceName(QualifiedName),
    /// `LOGGED` or `UNLOGGED`, only for identity columns.
    Logged(bool),
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateCollation {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    /// `FROM name`, or the option `from`.
    pub from: Option<QualifiedName>,
    /// The other options.
    pub options: Vec<Parameter>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateEnum {
    pub name: QualifiedName,
    pub labels: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AlterEnum {
    pub name: QualifiedName,
    pub action: EnumAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum EnumAction {
    AddValue {
        label: String,
        if_not_exists: bool,
        position: Option<EnumPosition>,
    },
    RenameValue {
        from: String,
        to: String,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum EnumPosition {
    Before(String),
    After(String),
}

/// `CREATE SCHEMA`, with a name, an owner or both.
#[derive(Debug, Clone, PartialEq)]
pub struct CreateSchema {
    pub name: Option<Ident>,
    pub if_not_exists: bool,
    pub authorization: Option<Role>,
    /// `CREATE TABLE`, `INDEX`, `SEQUENCE`, `VIEW` and `GRANT`, as written.
    pub elements: Vec<Ddl>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateExtension {
    pub name: Ident,
    pub if_not_exists: bool,
    pub schema: Option<Ident>,
    pub version: Option<String>,
    pub cascade: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateDatabase {
    pub name: Ident,
    /// `CONNECTION LIMIT` is `connection_limit`. `DEFAULT` is no value.
    pub options: Vec<Parameter>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AlterDatabase {
    pub name: Ident,
    pub action: DatabaseAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum DatabaseAction {
    /// As in [`CreateDatabase`]. `SET TABLESPACE` is the option `tablespace`.
    Options(Vec<Parameter>),
    Setting(SettingChange),
    RefreshCollationVersion,
}

/// `ALTER ROLE … SET` or `RESET`
#[derive(Debug, Clone, PartialEq)]
pub struct AlterRole {
    /// There is none for `ALL`.
    pub role: Option<Role>,
    /// `IN DATABASE`
    pub database: Option<Ident>,
    pub change: SettingChange,
}

/// A change of the settings with which sessions begin.
#[derive(Debug, Clone, PartialEq)]
pub enum SettingChange {
    Set(Setting),
    /// There is no name for `ALL`.
    Reset(Option<String>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct DropDatabase {
    pub name: Ident,
    pub if_exists: bool,
    pub force: bool,
}

/// A change of the name, the schema or the owner of any object.
#[derive(Debug, Clone, PartialEq)]
pub struct AlterObject {
    pub kind: ObjectKind,
    pub name: QualifiedName,
    pub if_exists: bool,
    pub action: ObjectAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ObjectAction {
    Rename(Ident),
    SetSchema(Ident),
    Owner(Role),
}

/// `DROP` of anything but a database. The name of the array type `t[]` is `_t`.
#[derive(Debug, Clone, PartialEq)]
pub struct DropObjects {
    pub kind: ObjectKind,
    pub names: Vec<QualifiedName>,
    pub if_exists: bool,
    /// Only for indexes.
    pub concurrently: bool,
    pub cascade: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Comment {
    pub target: CommentTarget,
    pub text: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum CommentTarget {
    Object { kind: ObjectKind, name: QualifiedName },
    Column { relation: QualifiedName, name: Ident },
    Constraint { table: QualifiedName, name: Ident },
    Trigger(TriggerName),
    LargeObject(Value),
    DomainConstraint { domain: QualifiedName, name: Ident },
}

#[derive(Debug, Clone, PartialEq)]
pub struct Grant {
    pub change: PrivilegeChange,
    pub target: GrantTarget,
    pub granted_by: Option<Role>,
}

/// What `GRANT` and `REVOKE` have in common with their forms in `ALTER DEFAULT PRIVILEGES`.
#[derive(Debug, Clone, PartialEq)]
pub struct PrivilegeChange {
    pub is_grant: bool,
    pub privileges: Vec<Privilege>,
    pub grantees: Vec<Role>,
    /// `WITH GRANT OPTION` or `GRANT OPTION FOR`
    pub grant_option: bool,
    pub cascade: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Privilege {
    /// Any word, such as `select` or `temp`. There is none for `ALL`.
    pub name: Option<Ident>,
    pub columns: Vec<Ident>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum GrantTarget {
    /// Tables, sequences, types, schemas or databases.
    Objects {
        kind: ObjectKind,
        names: Vec<QualifiedName>,
    },
    Routines {
        kind: RoutineKind,
        signatures: Vec<Signature>,
    },
    Languages(Vec<Ident>),
    LargeObjects(Vec<Value>),
    /// `ALL {FUNCTIONS | PROCEDURES | ROUTINES} IN SCHEMA`
    AllRoutines {
        kind: RoutineKind,
        schemas: Vec<Ident>,
    },
    /// `ALL {TABLES | SEQUENCES} IN SCHEMA`
    AllInSchemas {
        class: ObjectClass,
        schemas: Vec<Ident>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectClass {
    Tables,
    Sequences,
    /// Also `ROUTINES`.
    Functions,
    Types,
    Schemas,
}

#[derive(Debug, Clone, PartialEq)]
pub struct AlterDefaultPrivileges {
    pub roles: Vec<Role>,
    pub schemas: Vec<Ident>,
    pub class: ObjectClass,
    pub change: PrivilegeChange,
}
