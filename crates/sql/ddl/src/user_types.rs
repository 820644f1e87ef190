//! What composite types, domains and range types have in common, and CREATE TYPE … AS RANGE.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::routine::Support;
use meridian_sql_ir::catalog::{FIRST_OID, Object, RangeType, TypeDefinition, UserType};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::privileges::Acl;
use meridian_sql_parser::ast::{Ident, ObjectKind, QualifiedName, TypeAction, TypeName, TypeStatement};
use meridian_sql_pg_catalog::builtins;
use meridian_sql_types::error::state;
use meridian_sql_types::types::text::truncate_name;
use meridian_sql_types::types::{Category, MAX_RANGE_OBJECTS};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Ddl;

/// Values are read and written recursively.
const MAX_NESTING: usize = 100;

impl Ddl<'_> {
    pub(super) async fn type_statement(&mut self, statement: &TypeStatement) -> SqlResult<()> {
        let TypeStatement { name, action } = statement;
        self.run
            .require_feature(Feature::UserTypes, statement.command())?;
        match action {
            TypeAction::CreateComposite(attributes) => self.create_composite(name, attributes).await?,
            TypeAction::CreateDomain(definition) => self.create_domain(name, definition).await?,
            TypeAction::CreateRange(options) => self.create_range(name, options).await?,
            TypeAction::AlterComposite(actions) => self.alter_composite(name, actions).await?,
            TypeAction::AlterDomain(action) => self.alter_domain(name, action).await?,
        }
        Ok(())
    }

    /// A type with a free name and a new OID, which the caller adds.
    pub(super) async fn new_type(
        &mut self,
        name: &QualifiedName,
        definition: TypeDefinition,
    ) -> SqlResult<UserType> {
        let (schema, name, is_temporary) = self.placed(name, false).await?;
        self.check_type_name(schema, &name)?;
        let oid = self.oid().await?;
        self.temporary.extend(is_temporary.then_some((oid, false)));
        Ok(UserType {
            oid,
            schema,
            name,
            owner: self.context.user.clone(),
            definition,
            acl: Acl::default(),
            comment: None,
            conversions: None,
        })
    }

    /// The type with this name. `kind`: what the statement calls it.
    pub(super) fn type_of_kind(&self, name: &QualifiedName, kind: ObjectKind) -> SqlResult<Oid> {
        let ty = self.type_named(name)?;
        if kind == ObjectKind::Domain && self.catalog.domain(ty).is_none() {
            return Err(SqlError::wrong_kind(name.dotted(), "a domain"));
        }
        Ok(ty)
    }

    /// The object that CREATE TYPE or CREATE DOMAIN has made with just this type.
    pub(super) fn own_object(&self, ty: Oid) -> Option<Oid> {
        let object = self.catalog.type_object(ty)?;
        (matches!(object, Object::Enum(_) | Object::Type(_)) && object.ty() == Some(ty)).then(|| object.oid())
    }

    /// That of the type with this name, which the user must own.
    pub(super) fn owned_type(&self, name: &QualifiedName, kind: ObjectKind) -> SqlResult<Oid> {
        let ty = self.type_of_kind(name, kind)?;
        if let Some(object) = self.catalog.type_object(ty) {
            self.require_owner(object.oid())?;
        }
        self.own_object(ty).ok_or_else(|| {
            let (what, hint) = match self.catalog.element_type(ty) {
                Some(_) => ("an array type", "Alter the type of its elements."),
                None if ty.is_composite() => ("a table's row type", "Use ALTER TABLE instead."),
                None if ty.0 < FIRST_OID => ("a built-in type", "Create a domain over it."),
                None => ("a multirange type", "Alter its range type."),
            };
            SqlError::wrong_object(format!("{} is {what}", name.name)).hint(hint)
        })
    }

    /// Refuses a composite type where a statement takes any other relation.
    pub(super) fn refuse_composite(&self, relation: Oid) -> SqlResult<()> {
        match self.catalog.user_type(relation) {
            Some(found) => Err(
                SqlError::wrong_object(format!("\"{}\" is a composite type", found.name))
                    .hint("Use ALTER TYPE or GRANT ON TYPE instead."),
            ),
            None => Ok(()),
        }
    }

    /// Ends every statement: checks the types that its objects use, and brings stored definitions
    /// and values in line with the names and attributes that it has changed.
    pub(super) async fn follow_types(&mut self) -> SqlResult<()> {
        let changed = self.changed.iter().filter_map(|oid| self.catalog.object(*oid));
        for object in changed {
            let in_signature = object
                .as_routine()
                .into_iter()
                .flat_map(|routine| routine.types());
            let mut types = object.used_types().chain(in_signature);
            if let Some(ty) = types.find(|ty| is_of_version_7(ty.element().unwrap_or(*ty))) {
                self.run.require_feature(
                    Feature::GeometryAndRanges,
                    &format!("the type {}", self.binder().type_name(ty)),
                )?;
            }
            let in_signature = object
                .as_routine()
                .into_iter()
                .flat_map(|routine| routine.types());
            let is_further = |ty: &Oid| matches!(ty.element().unwrap_or(*ty), Oid::XML | Oid::MACADDR8);
            if let Some(ty) = object.used_types().chain(in_signature).find(is_further) {
                let what = format!("the type {}", self.binder().type_name(ty));
                self.run.require_feature(Feature::FurtherTypes, &what)?;
            }
            for ty in object.used_types() {
                let element = self.catalog.element_type(ty).unwrap_or(ty);
                let is_new = element.subtype().is_some()
                    || element.codec().is_some() && element != Oid::MACADDR
                    || matches!(element, Oid::REGCONFIG | Oid::REGDICTIONARY);
                if is_new || element.0 >= FIRST_OID && self.catalog.enum_type(element).is_none() {
                    self.run.require_feature(
                        Feature::UserTypes,
                        &format!("the type {}", self.binder().type_name(ty)),
                    )?;
                }
            }
            self.check_nesting(object)?;
        }
        self.rewrite_definitions()?;
        self.reshape_values().await
    }

    /// Refuses a composite type that contains itself, or too many levels of others.
    pub(super) fn check_nesting(&self, object: &Object) -> SqlResult<()> {
        let mut level: BTreeSet<Oid> = object.used_types().filter(|ty| ty.0 >= FIRST_OID).collect();
        for _ in 0..MAX_NESTING {
            if level.is_empty() {
                return Ok(());
            }
            if object.ty().is_some_and(|own| level.contains(&own)) {
                let what = format!(
                    "composite type {} cannot be made a member of itself",
                    object.name()
                );
                return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
            }
            level = level
                .into_iter()
                .flat_map(|ty| self.catalog.type_parts(ty))
                .collect();
        }
        let what = format!("types can be nested at most {MAX_NESTING} deep");
        Err(SqlError::over_limit(what))
    }

    async fn create_range(&mut self, name: &QualifiedName, options: &[(Ident, TypeName)]) -> SqlResult<()> {
        let syntax = |what: String| Err(SqlError::syntax(what));
        let given = |wanted: &str| {
            options
                .iter()
                .find(|(option, _)| option.value == wanted)
                .map(|(_, value)| value)
        };
        let Some(subtype) = given("subtype") else {
            return syntax("type attribute \"subtype\" is required".to_owned());
        };
        let declared = self.binder().data_type(subtype)?.oid;
        let subtype = self.catalog.base_type(declared.into()).oid;
        let class = self.range_class(declared, subtype)?;
        let mut seen = BTreeSet::new();
        for (option, name) in options.iter().map(|(option, value)| (option, &value.name)) {
            let is_default = match option.value.as_str() {
                option if !seen.insert(option) => {
                    return syntax("conflicting or redundant options".to_owned());
                }
                "subtype" | "multirange_type_name" | "subtype_diff" => true,
                "subtype_opclass" => name.name == class.name,
                "collation" => self.binder().collation_for(name, subtype)?.is_bytewise(),
                "canonical" => false,
                other => return syntax(format!("type attribute \"{other}\" not recognized")),
            };
            if !is_default {
                return Err(SqlError::unsupported(format!(
                    "a range type with {} = {}",
                    option.value, name.name
                )));
            }
        }
        let written = given("multirange_type_name").map(|value| &value.name);
        let multirange = written.map_or_else(|| multirange_name(&name.name), |name| name.name.clone());
        let difference = given("subtype_diff").map(|value| self.subtype_diff(&value.name, declared, subtype));
        let difference = difference.transpose()?;
        let own = self.placed(name, false).await?.0;
        let schema = match written.filter(|name| name.schema.is_some()) {
            Some(written) => self.placed(written, false).await?.0,
            None => own,
        };
        if schema != own {
            if [schema, own]
                .iter()
                .any(|schema| self.catalog.is_temporary_schema(*schema))
            {
                return Err(SqlError::unsupported(
                    "a temporary range or multirange type without the other",
                ));
            }
            self.run.require_feature(
                Feature::GeometryAndRanges,
                "a multirange type in another schema than its range type",
            )?;
        }
        let definition = RangeType {
            subtype: declared,
            multirange: multirange.clone(),
            multirange_schema: (schema != own).then_some(schema),
            difference,
        };
        let new = self.new_type(name, TypeDefinition::Range(definition)).await?;
        if new.oid.0 >= MAX_RANGE_OBJECTS {
            return Err(SqlError::over_limit("too many objects were created"));
        }
        if schema == own && multirange == new.name {
            return Err(SqlError::duplicate_object("type", multirange));
        }
        self.check_type_name(schema, &multirange)?;
        self.put(Object::Type(new));
        Ok(())
    }

    fn subtype_diff(&self, name: &QualifiedName, declared: Oid, subtype: Oid) -> SqlResult<Support> {
        let mut binder = self.binder();
        binder.text = "";
        let (function, result, _) = binder.find_support(name, &[subtype; 2])?;
        let (takes_subtype, volatility) = match &function {
            Support::Routine(oid) => self.catalog.routine(*oid).map(|it| {
                (
                    it.input_types().iter().all(|ty| [declared, subtype].contains(ty)),
                    it.volatility,
                )
            }),
            Support::BuiltIn(name) => builtins()
                .functions
                .exact(name, &[subtype; 2])
                .map(|it| (true, it.volatility)),
        }
        .unwrap_or((false, Volatility::Volatile));
        let (code, fault) = match () {
            () if !takes_subtype => (state::UNDEFINED_FUNCTION, "does not exist"),
            () if result != Oid::FLOAT8 => (
                state::INVALID_OBJECT_DEFINITION,
                "must return type double precision",
            ),
            () if volatility != Volatility::Immutable => {
                (state::INVALID_OBJECT_DEFINITION, "must be immutable")
            }
            () => return Ok(function),
        };
        let ty = binder.type_name(declared);
        Err(SqlError::new(
            code,
            format!(
                "range subtype diff function {}({ty}, {ty}) {fault}",
                name.dotted()
            ),
        ))
    }

    /// The operator class that orders the bounds of a range type.
    fn range_class(&self, declared: Oid, subtype: Oid) -> SqlResult<&'static OperatorClass> {
        let name = self.binder().type_name(declared);
        if matches!(subtype.category(), Category::Pseudo | Category::Unknown) {
            return Err(SqlError::type_mismatch(format!("range subtype cannot be {name}")));
        }
        let element = subtype.element().unwrap_or(subtype);
        let is_of_user = declared.0 >= FIRST_OID;
        if subtype.extension().is_some()
            || element == Oid::BPCHAR
            || is_of_user && self.catalog.element_type(subtype).is_some()
            || self
                .binder()
                .domain_collation(declared)
                .is_some_and(|found| !found.is_bytewise())
        {
            return Err(SqlError::unsupported(format!("a range of the type {name}")));
        }
        if is_of_user {
            self.run
                .require_feature(Feature::GeometryAndRanges, &format!("a range of the type {name}"))?;
        }
        let class = OperatorClass::default_for(&self.catalog, "btree", subtype);
        class.filter(|_| self.catalog.has_order(subtype)).ok_or_else(|| {
            let what = format!("data type {name} has no default operator class for access method \"btree\"");
            SqlError::new(state::UNDEFINED_OBJECT, what)
        })
    }
}

fn is_of_version_7(ty: Oid) -> bool {
    ty.is_geometric()
        || matches!(ty, Oid::MONEY | Oid::PG_LSN | Oid::XID8)
        || matches!(
            ty,
            Oid::ANYCOMPATIBLENONARRAY | Oid::ANYCOMPATIBLERANGE | Oid::ANYCOMPATIBLEMULTIRANGE
        )
}

fn multirange_name(range: &str) -> String {
    let name = match range.contains("range") {
        true => range.replacen("range", "multirange", 1),
        false => format!("{range}_multirange"),
    };
    truncate_name(&name).to_owned()
}
