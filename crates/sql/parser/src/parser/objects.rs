//! Views, sequences, types, schemas, extensions and databases; `ALTER`, `DROP` and `COMMENT`.

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::options::option;
use super::query::select_from;
use super::statement::ddl;
use super::unsupported::{about, feature};
use super::user_types::type_statement;
use crate::ast::*;

impl Parser<'_> {
    pub(super) fn create_view(&mut self, or_replace: bool, persistence: Persistence) -> SqlResult<Ddl> {
        let is_recursive = self.eat("recursive");
        self.expect("view")?;
        let name = self.qualified_name()?;
        self.require(!is_recursive || self.at("("))?;
        let columns = self.optional_tuple(Self::name)?;
        let mut parameters = self.storage_parameters()?;
        let as_location = self.location();
        self.expect("as")?;
        let mut query = Box::new(self.query()?);
        let location = self.location();
        if self.eat("with") {
            let scope = if !self.eat("cascaded") && self.eat("local") {
                "local"
            } else {
                "cascaded"
            };
            self.expect("check option")?;
            if is_recursive {
                return Err(SqlError::unsupported("WITH CHECK OPTION on a recursive view"));
            }
            parameters.push(option(
                "check_option",
                Some(Value::String(scope.to_owned())),
                location,
            ));
        }
        if is_recursive {
            query = recursive_view(&name, &columns, query, as_location);
        }
        Ok(Ddl::CreateView(CreateView {
            name,
            or_replace,
            persistence,
            columns,
            parameters,
            query,
        }))
    }

    pub(super) fn create_sequence(&mut self, persistence: Persistence) -> SqlResult<Ddl> {
        self.expect("sequence")?;
        Ok(Ddl::CreateSequence(CreateSequence {
            persistence,
            if_not_exists: self.eat_phrase("if not exists"),
            name: self.qualified_name()?,
            options: self.sequence_options()?,
        }))
    }

    pub(super) fn create_type(&mut self) -> SqlResult<Statement> {
        self.expect("type")?;
        let name = self.qualified_name()?;
        if self.eat_phrase("as enum (") {
            let labels = self.list_until(")", Self::string)?;
            return Ok(ddl(Ddl::CreateEnum(CreateEnum { name, labels })));
        }
        if self.eat_phrase("as (") {
            let attributes = self.list_until(")", Self::typed_column)?;
            return Ok(type_statement(name, TypeAction::CreateComposite(attributes)));
        }
        if self.eat_phrase("as range") {
            let options = self.tuple(Self::range_option)?;
            return Ok(type_statement(name, TypeAction::CreateRange(options)));
        }
        self.when(self.at("("), Self::skip_parentheses)?;
        Ok(about("CREATE TYPE", "base type", name.dotted()))
    }

    pub(super) fn create_collation(&mut self) -> SqlResult<Ddl> {
        self.expect("collation")?;
        let mut create = CreateCollation {
            if_not_exists: self.eat_phrase("if not exists"),
            name: self.qualified_name()?,
            from: self.after("from", Self::qualified_name)?,
            options: Vec::new(),
        };
        if create.from.is_none() {
            self.expect("(")?;
            loop {
                let location = self.location();
                if self.eat("from") {
                    self.expect("=")?;
                    let is_repeated = create.from.replace(self.qualified_name()?).is_some();
                    self.refuse_repeated(is_repeated, location)?;
                } else {
                    create.options.push(self.storage_parameter()?);
                }
                if !self.eat(",") {
                    break;
                }
            }
            self.expect(")")?;
        }
        Ok(Ddl::CreateCollation(create))
    }

    pub(super) fn create_schema(&mut self) -> SqlResult<Ddl> {
        self.expect("schema")?;
        let if_not_exists = self.eat_phrase("if not exists");
        let name = self.when(!self.at("authorization"), Self::name)?;
        let authorization = self.after("authorization", Self::role)?;
        let mut elements = Vec::new();
        while self.at("create") || self.at("grant") {
            let location = self.location();
            match self.nested(1, Self::statement)? {
                Statement::Ddl(element) if is_schema_element(&element) => elements.push(*element),
                Statement::Unsupported(_) => self.unsupported = Some("this element of CREATE SCHEMA"),
                _ => {
                    return Err(self.syntax_error(location, "this statement cannot be part of CREATE SCHEMA"));
                }
            }
            if if_not_exists {
                let message = "CREATE SCHEMA IF NOT EXISTS cannot include schema elements";
                return Err(self.error(location, state::FEATURE_NOT_SUPPORTED, message));
            }
        }
        Ok(Ddl::CreateSchema(CreateSchema {
            name,
            if_not_exists,
            authorization,
            elements,
        }))
    }

    pub(super) fn create_extension(&mut self) -> SqlResult<Ddl> {
        self.expect("extension")?;
        let mut create = CreateExtension {
            if_not_exists: self.eat_phrase("if not exists"),
            name: self.name()?,
            schema: None,
            version: None,
            cascade: false,
        };
        self.eat("with");
        loop {
            let location = self.location();
            let is_repeated = if self.eat("schema") {
                create.schema.replace(self.name()?).is_some()
            } else if self.eat("version") {
                create.version.replace(self.word_or_string()?).is_some()
            } else if self.eat("cascade") {
                std::mem::replace(&mut create.cascade, true)
            } else {
                return Ok(Ddl::CreateExtension(create));
            };
            self.refuse_repeated(is_repeated, location)?;
        }
    }

    pub(super) fn create_database(&mut self) -> SqlResult<Statement> {
        self.expect("database")?;
        Ok(Statement::CreateDatabase(Box::new(CreateDatabase {
            name: self.untruncated().name()?,
            options: self.database_options()?,
        })))
    }

    fn object_kind(&mut self) -> Option<ObjectKind> {
        use ObjectKind::*;
        [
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
        ]
        .into_iter()
        .find(|kind| self.eat_phrase(kind.name()))
    }

    /// The rule for the names of a kind of objects.
    pub(super) fn name_rule(kind: ObjectKind) -> fn(&mut Self) -> SqlResult<QualifiedName> {
        match kind {
            ObjectKind::Database => |parser| parser.untruncated().plain_name(),
            ObjectKind::Schema | ObjectKind::Extension => Self::plain_name,
            _ => Self::qualified_name,
        }
    }

    /// `DROP` and `COMMENT` allow every spelling of a type.
    fn target_rule(kind: ObjectKind) -> fn(&mut Self) -> SqlResult<QualifiedName> {
        if !matches!(kind, ObjectKind::Type | ObjectKind::Domain) {
            return Self::name_rule(kind);
        }
        |parser| {
            let mut type_name = parser.type_name()?;
            if !type_name.array_bounds.is_empty() {
                type_name.name.name.insert(0, '_');
            }
            Ok(type_name.name)
        }
    }

    pub(super) fn alter(&mut self) -> SqlResult<Statement> {
        self.expect("alter")?;
        if self.eat("trigger") {
            return self.alter_trigger();
        }
        if self.eat_phrase("default privileges") {
            return self.default_privileges().map(ddl);
        }
        if matches!(self.peek(0), "role" | "user") && matches!(self.peek(2), "in" | "set" | "reset") {
            return self.alter_role().map(ddl);
        }
        if let Some(kind) = self.routine_kind() {
            return self.alter_routine(kind);
        }
        if self.at_notation() {
            return self.alter_notation();
        }
        if self.at_role() {
            return self.change_role();
        }
        if self.eat_phrase("large object") {
            return self.alter_large_object();
        }
        if self.eat("policy") {
            return self.alter_policy();
        }
        if self.eat("publication") {
            return self.alter_publication();
        }
        let Some(kind) = self.object_kind() else {
            return self.alter_unsupported();
        };
        if let ObjectKind::Table
        | ObjectKind::Index
        | ObjectKind::View
        | ObjectKind::MaterializedView
        | ObjectKind::Sequence = kind
        {
            return self.alter_relation(kind);
        }
        let name = Self::name_rule(kind)(self)?;
        if let Some(action) = self.object_action(kind)? {
            return Ok(ddl(Ddl::AlterObject(AlterObject {
                kind,
                name,
                if_exists: false,
                action,
            })));
        }
        if kind == ObjectKind::Collation {
            self.expect("refresh version")?;
            return Ok(ddl(Ddl::RefreshCollationVersion(name)));
        }
        if kind == ObjectKind::Domain {
            return self.alter_domain(name);
        }
        if kind == ObjectKind::Type {
            return self.alter_type(name);
        }
        let name = Ident {
            value: name.name,
            location: name.location,
        };
        match kind {
            ObjectKind::Database => Ok(ddl(Ddl::AlterDatabase(AlterDatabase {
                name,
                action: self.database_action()?,
            }))),
            ObjectKind::Extension if self.eat("update") => Ok(ddl(Ddl::UpdateExtension {
                name,
                version: self.after("to", Self::word_or_string)?,
            })),
            ObjectKind::Extension if self.eat_any(&["add", "drop"]) => {
                self.skip_statement()?;
                Ok(feature("changing the members of an extension"))
            }
            _ => Err(self.unexpected()),
        }
    }

    pub(super) fn object_action(&mut self, kind: ObjectKind) -> SqlResult<Option<ObjectAction>> {
        let can_move = !matches!(
            kind,
            ObjectKind::Index | ObjectKind::Schema | ObjectKind::Database
        );
        if can_move && self.eat_phrase("set schema") {
            Ok(Some(ObjectAction::SetSchema(self.name()?)))
        } else if kind == ObjectKind::Extension {
            Ok(None)
        } else if self.eat_phrase("rename to") {
            Ok(Some(ObjectAction::Rename(self.name()?)))
        } else {
            Ok(self.after("owner to", Self::role)?.map(ObjectAction::Owner))
        }
    }

    fn alter_type(&mut self, name: QualifiedName) -> SqlResult<Statement> {
        let action = if self.eat_phrase("add value") {
            EnumAction::AddValue {
                if_not_exists: self.eat_phrase("if not exists"),
                label: self.string()?,
                position: match self.after("before", Self::string)? {
                    Some(label) => Some(EnumPosition::Before(label)),
                    None => self.after("after", Self::string)?.map(EnumPosition::After),
                },
            }
        } else if let Some(from) = self.after("rename value", Self::string)? {
            self.expect("to")?;
            EnumAction::RenameValue {
                from,
                to: self.string()?,
            }
        } else if self.after("set", Self::skip_parentheses)?.is_some() {
            return Ok(feature("ALTER TYPE for a base type"));
        } else {
            return Ok(type_statement(
                name,
                TypeAction::AlterComposite(self.attribute_actions()?),
            ));
        };
        Ok(ddl(Ddl::AlterEnum(AlterEnum { name, action })))
    }

    fn database_action(&mut self) -> SqlResult<DatabaseAction> {
        Ok(if let Some(name) = self.after("set tablespace", Self::name)? {
            DatabaseAction::Options(vec![option(
                "tablespace",
                Some(Value::String(name.value)),
                name.location,
            )])
        } else if self.at("set") || self.at("reset") {
            DatabaseAction::Setting(self.setting_change()?)
        } else if self.eat_phrase("refresh collation version") {
            DatabaseAction::RefreshCollationVersion
        } else {
            DatabaseAction::Options(self.database_options()?)
        })
    }

    pub(super) fn drop_statement(&mut self) -> SqlResult<Statement> {
        self.expect("drop")?;
        if self.eat("trigger") {
            return self.drop_trigger().map(ddl);
        }
        if self.at_role() {
            return self.drop_role();
        }
        if self.eat("policy") {
            return self.drop_policy();
        }
        if self.eat("publication") {
            return self.drop_publications();
        }
        if self.eat_phrase("owned by") {
            return Ok(ddl(Ddl::DropOwned {
                roles: self.list(Self::role)?,
                cascade: self.cascade(),
            }));
        }
        if let Some(kind) = self.routine_kind() {
            return self.drop_routines(kind);
        }
        if self.at_notation() {
            return self.drop_notations();
        }
        let Some(kind) = self.object_kind() else {
            return self.drop_unsupported();
        };
        let concurrently = kind == ObjectKind::Index && self.eat("concurrently");
        let if_exists = self.eat_phrase("if exists");
        if kind == ObjectKind::Database {
            let name = self.untruncated().name()?;
            let force = self.eat("with") || self.at("(");
            if force {
                self.tuple(|parser| parser.expect("force"))?;
            }
            return Ok(Statement::DropDatabase(Box::new(DropDatabase {
                name,
                if_exists,
                force,
            })));
        }
        let names = self.list(Self::target_rule(kind))?;
        Ok(ddl(Ddl::Drop(DropObjects {
            kind,
            names,
            if_exists,
            concurrently,
            cascade: self.cascade(),
        })))
    }

    pub(super) fn comment(&mut self) -> SqlResult<Statement> {
        self.expect("comment on")?;
        if let Some(kind) = self.routine_kind() {
            return self.comment_on_routine(kind);
        }
        if self.at_notation() {
            return self.comment_on_notation();
        }
        if self.eat("role") {
            return self.comment_on_role();
        }
        if self.eat_phrase("large object") {
            return self.comment_on_large_object();
        }
        if self.eat("policy") {
            return self.comment_on_policy();
        }
        if self.eat("publication") {
            return self.comment_on_publication();
        }
        let target = if self.eat("column") {
            let (relation, name) = self.column_of_relation("column name must be qualified")?;
            CommentTarget::Column { relation, name }
        } else if self.eat("trigger") {
            CommentTarget::Trigger(self.trigger_name()?)
        } else if let Some(name) = self.after("constraint", Self::name)? {
            self.expect("on")?;
            let is_of_domain = self.is_name(1) && self.eat("domain");
            match self.qualified_name()? {
                domain if is_of_domain => CommentTarget::DomainConstraint { domain, name },
                table => CommentTarget::Constraint { table, name },
            }
        } else if let Some(kind) = self.object_kind() {
            CommentTarget::Object {
                kind,
                name: Self::target_rule(kind)(self)?,
            }
        } else {
            return self.comment_on_unsupported();
        };
        Ok(ddl(Ddl::Comment(Comment {
            target,
            text: self.comment_text()?,
        })))
    }

    pub(super) fn comment_text(&mut self) -> SqlResult<Option<String>> {
        self.expect("is")?;
        let is_null = self.eat("null");
        self.when(!is_null, Self::string)
    }
}

fn is_schema_element(statement: &Ddl) -> bool {
    matches!(
        statement,
        Ddl::CreateTable(_)
            | Ddl::CreateIndex(_)
            | Ddl::CreateSequence(_)
            | Ddl::CreateView(_)
            | Ddl::CreateTrigger(_)
            | Ddl::Grant(_)
    )
}

/// `WITH RECURSIVE view (columns) AS (query) SELECT columns FROM view`
fn recursive_view(
    view: &QualifiedName,
    columns: &[Ident],
    query: Box<Query>,
    location: Location,
) -> Box<Query> {
    let cte = Cte {
        name: Ident::new(&view.name),
        columns: columns.to_vec(),
        materialized: None,
        body: Dml::Query(query),
        source: Location::NONE..Location::NONE,
        search: None,
        cycle: None,
    };
    let items = columns.iter().map(|column| Expr {
        kind: ExprKind::Column(vec![column.value.clone()]),
        location: column.location,
    });
    let name = QualifiedName {
        location: view.location,
        ..QualifiedName::new(None, &view.name)
    };
    Box::new(Query {
        with: Some(With {
            recursive: true,
            ctes: vec![cte],
            location,
        }),
        location,
        ..Query::new(select_from(items.collect(), Relation { name, only: false }))
    })
}
