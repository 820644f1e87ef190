//! Definitions of tables and indexes.

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    Permanent,
    Unlogged,
    Temporary,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateTable {
    pub name: QualifiedName,
    pub persistence: Persistence,
    pub if_not_exists: bool,
    pub elements: Vec<TableElement>,
    pub options: TableOptions,
    /// `OF type`. Its columns only add options to the attributes, and their types mean nothing.
    pub of_type: Option<QualifiedName>,
    /// `PARTITION OF`. Its columns are like those with `of_type`.
    pub partition_of: Option<Box<BoundTable>>,
    pub partition_by: Option<PartitionBy>,
    /// `INHERITS`, which Meridian lacks.
    pub inherits: bool,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct TableOptions {
    /// `USING method`
    pub access_method: Option<Ident>,
    /// `WITH (…)`
    pub parameters: Vec<Parameter>,
    pub on_commit: Option<OnCommit>,
    pub tablespace: Option<Ident>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnCommit {
    PreserveRows,
    DeleteRows,
    Drop,
}

/// `CREATE TABLE … AS` or `SELECT … INTO`
#[derive(Debug, Clone, PartialEq)]
pub struct CreateTableAs {
    pub name: QualifiedName,
    pub persistence: Persistence,
    pub if_not_exists: bool,
    pub columns: Vec<Ident>,
    pub options: TableOptions,
    pub source: TableSource,
    pub with_data: bool,
}

/// `REFRESH MATERIALIZED VIEW`
#[derive(Debug, Clone, PartialEq)]
pub struct Refresh {
    pub name: QualifiedName,
    pub concurrently: bool,
    pub with_data: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum TableSource {
    Query(Box<Query>),
    Execute(Execute),
}

#[derive(Debug, Clone, PartialEq)]
pub enum TableElement {
    Column(ColumnDefinition),
    Constraint(Constraint),
    Like {
        table: QualifiedName,
        including: LikeOptions,
    },
}

/// What `LIKE` copies, after all `INCLUDING` and `EXCLUDING` clauses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LikeOptions {
    pub comments: bool,
    pub compression: bool,
    pub constraints: bool,
    pub defaults: bool,
    pub generated: bool,
    pub identity: bool,
    pub indexes: bool,
    pub statistics: bool,
    pub storage: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ColumnDefinition {
    pub name: Ident,
    pub type_name: TypeName,
    pub compression: Option<Ident>,
    pub storage: Option<Ident>,
    pub collation: Option<QualifiedName>,
    /// In their order, and not checked for conflicts. Their names are dropped, but a `NOT NULL`
    /// with a name is among the constraints too.
    pub properties: Vec<(ColumnProperty, Location)>,
    /// In the form of table constraints: keys have this column as their column list.
    pub constraints: Vec<Constraint>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ColumnProperty {
    Null,
    NotNull,
    Default(Expr),
    /// `GENERATED ALWAYS AS (…) STORED`
    Generated(Expr),
    /// `GENERATED ALWAYS AS (…) [VIRTUAL]`
    Virtual(Expr),
    Identity(Identity),
}

/// `GENERATED {ALWAYS | BY DEFAULT} AS IDENTITY [(options)]`
#[derive(Debug, Clone, PartialEq)]
pub struct Identity {
    pub always: bool,
    pub options: Vec<SequenceOption>,
}

/// A constraint. The parser has checked that its attributes suit its kind and each other.
#[derive(Debug, Clone, PartialEq)]
pub struct Constraint {
    pub name: Option<Ident>,
    pub kind: ConstraintKind,
    /// Also set by `INITIALLY DEFERRED` alone.
    pub deferrable: bool,
    pub initially_deferred: bool,
    pub not_valid: bool,
    pub not_enforced: bool,
    pub location: Location,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ConstraintKind {
    Check {
        expr: Expr,
        no_inherit: bool,
    },
    NotNull {
        /// There is none in `ALTER DOMAIN`.
        column: Option<Ident>,
        no_inherit: bool,
    },
    /// `PRIMARY KEY` or `UNIQUE`
    Key(Key),
    /// `{PRIMARY KEY | UNIQUE} USING INDEX index`
    KeyUsingIndex {
        primary: bool,
        index: Ident,
    },
    ForeignKey(ForeignKey),
    Exclusion(Box<Exclusion>),
}

/// `EXCLUDE [USING method] (element WITH operator, …) …`
#[derive(Debug, Clone, PartialEq)]
pub struct Exclusion {
    pub access_method: Option<Ident>,
    pub elements: Vec<(IndexElement, Operator)>,
    pub include: Vec<Ident>,
    pub parameters: Vec<Parameter>,
    pub tablespace: Option<Ident>,
    pub predicate: Option<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Key {
    pub primary: bool,
    pub nulls_not_distinct: bool,
    pub columns: Vec<Ident>,
    /// The last column has `WITHOUT OVERLAPS`.
    pub without_overlaps: bool,
    pub include: Vec<Ident>,
    pub parameters: Vec<Parameter>,
    pub tablespace: Option<Ident>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ForeignKey {
    pub columns: Vec<Ident>,
    pub table: QualifiedName,
    pub referenced_columns: Vec<Ident>,
    pub match_full: bool,
    pub on_update: ReferentialAction,
    pub on_delete: ReferentialAction,
    /// `ON DELETE SET {NULL | DEFAULT} (columns)`
    pub on_delete_columns: Vec<Ident>,
}

/// `ALTER {TABLE | INDEX | VIEW | SEQUENCE}` with actions. The grammar allows every action for each
/// kind. `RENAME TO`, `SET SCHEMA` and a lone `OWNER TO` are an [`AlterObject`].
#[derive(Debug, Clone, PartialEq)]
pub struct AlterTable {
    pub kind: ObjectKind,
    pub relation: Relation,
    pub if_exists: bool,
    /// `ALTER TABLE ASYNC` of Aurora DSQL, whose only action is `VALIDATE CONSTRAINT`.
    pub is_async: bool,
    pub actions: Vec<TableAction>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum TableAction {
    AddColumn {
        column: ColumnDefinition,
        if_not_exists: bool,
    },
    DropColumn {
        name: Ident,
        if_exists: bool,
        cascade: bool,
    },
    AlterColumn {
        name: Ident,
        action: ColumnAction,
    },
    /// `ALTER COLUMN number SET STATISTICS target`, which is for indexes.
    SetStatisticsByNumber {
        number: i32,
        target: i32,
    },
    /// Always the only action.
    RenameColumn {
        from: Ident,
        to: Ident,
    },
    AddConstraint(Constraint),
    AlterConstraint {
        name: Ident,
        deferrable: bool,
        initially_deferred: bool,
    },
    ValidateConstraint(Ident),
    DropConstraint {
        name: Ident,
        if_exists: bool,
        cascade: bool,
    },
    /// Always the only action.
    RenameConstraint {
        from: Ident,
        to: Ident,
    },
    Owner(Role),
    /// `CLUSTER ON index`, or `SET WITHOUT CLUSTER` without one.
    ClusterOn(Option<Ident>),
    SetWithoutOids,
    /// `OF type`, or `NOT OF`
    Of(Option<QualifiedName>),
    /// `SET LOGGED` or `SET UNLOGGED`
    SetLogged(bool),
    SetAccessMethod(Ident),
    SetTablespace(Ident),
    SetParameters(Vec<Parameter>),
    ResetParameters(Vec<Parameter>),
    ReplicaIdentity(ReplicaIdentity),
    Trigger {
        firing: Enabled,
        triggers: Triggers,
    },
    Rule {
        firing: Enabled,
        name: Ident,
    },
    /// `{ENABLE | DISABLE} ROW LEVEL SECURITY`
    RowSecurity(bool),
    /// `[NO] FORCE ROW LEVEL SECURITY`
    ForceRowSecurity(bool),
    /// Always the only action, like the next two.
    AttachPartition(Box<BoundTable>),
    /// `ALTER INDEX … ATTACH PARTITION`
    AttachIndex(QualifiedName),
    DetachPartition(QualifiedName, DetachMode),
    /// An action of a feature that Meridian lacks, such as `INHERIT`.
    Unsupported(&'static str),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ColumnAction {
    SetType {
        type_name: TypeName,
        collation: Option<QualifiedName>,
        using: Option<Expr>,
    },
    SetDefault(Expr),
    DropDefault,
    SetNotNull,
    DropNotNull,
    SetExpression(Expr),
    DropExpression {
        if_exists: bool,
    },
    AddIdentity(Identity),
    /// Any of `SET GENERATED …`, `SET sequence_option` and `RESTART`.
    AlterIdentity {
        always: Option<bool>,
        options: Vec<SequenceOption>,
    },
    DropIdentity {
        if_exists: bool,
    },
    SetStatistics(i32),
    SetParameters(Vec<Parameter>),
    ResetParameters(Vec<Parameter>),
    SetStorage(Ident),
    SetCompression(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ReplicaIdentity {
    Default,
    Full,
    Nothing,
    Index(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Triggers {
    All,
    User,
    Named(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateIndex {
    pub name: Option<Ident>,
    pub unique: bool,
    pub concurrently: bool,
    /// `CREATE INDEX ASYNC` of Aurora DSQL.
    pub is_async: bool,
    pub if_not_exists: bool,
    pub table: Relation,
    pub access_method: Option<Ident>,
    pub elements: Vec<IndexElement>,
    /// The grammar allows more than plain columns.
    pub include: Vec<IndexElement>,
    pub nulls_not_distinct: bool,
    pub parameters: Vec<Parameter>,
    pub tablespace: Option<Ident>,
    pub predicate: Option<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Reindex {
    pub target: ReindexTarget,
    pub name: QualifiedName,
    /// The keyword `CONCURRENTLY` is among them.
    pub options: Vec<Parameter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReindexTarget {
    Index,
    Table,
    Schema,
    Database,
    System,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Truncate {
    pub tables: Vec<Relation>,
    pub restart_identity: bool,
    pub cascade: bool,
    /// It carries out `ON COMMIT DELETE ROWS`, so it needs no privilege and fires no trigger.
    pub is_on_commit: bool,
}
