//! The dependencies between objects. DROP follows them, and `pg_depend` shows them.
//!
//! They are derived from the descriptors, so they cannot be out of date.

mod graph;
mod partitions;
mod target;

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_binder::definitions::Definition;
use meridian_sql_ir::catalog::conversions::Conversion;
use meridian_sql_ir::catalog::routine::Support;
use meridian_sql_ir::catalog::{Catalog, Column, Index, Object, PG_CATALOG, Table, Trigger, UserType, View};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::{Context, Datum, Oid, SqlResult, Type};

pub use self::graph::{Graph, may_name_type};
pub use self::partitions::inherited_from;
pub use self::target::Target;
pub(super) use self::target::{PG_CLASS, constraint_name};
use crate::arguments::{int_at, oid_at, text_or_null};
use crate::declare::relation;
use crate::keys;
use crate::{builtins, expressions, extensions, views};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_depend = 2608,
        keys = &[keys::oid_or_default("objid"), keys::needed_oid("refobjid")];
    |env, scope| for (dependent, referenced, kind) in listed(env, scope);
    classid: oid = dependent.0,
    objid: oid = dependent.1,
    objsubid: int4 = dependent.2,
    refclassid: oid = referenced.0,
    refobjid: oid = referenced.1,
    refobjsubid: int4 = referenced.2,
    deptype: char = kind,
}];

pub(super) static FUNCTIONS: &[Descriptor] = &[Descriptor::catalog(
    "pg_describe_object",
    &[Oid::OID, Oid::OID, Oid::INT4],
    Oid::TEXT,
    describe_object,
)];

/// What becomes of a dependent when the referenced object is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only CASCADE drops the dependent with the referenced object.
    Normal,
    /// It is always dropped with it.
    Automatic,
    /// It is a part of it, and cannot be dropped alone.
    Internal,
    /// It is the counterpart in a partition, and goes with it.
    Inherited,
}

/// A row of `pg_depend`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// What needs the referenced object.
    pub dependent: Target,
    /// What the dependent needs.
    pub referenced: Target,
    /// How DROP treats the dependent.
    pub kind: Kind,
}

/// What some definitions use.
#[derive(Default)]
pub struct Used {
    /// The objects, each with the id of a column or 0.
    pub parts: Vec<(Oid, u32)>,
    conversions: BTreeSet<Conversion>,
}

impl Used {
    /// Adds what a definition uses. `None`: it does not bind.
    pub(crate) fn add(&mut self, definition: Option<Definition<'_>>) {
        match definition {
            Some(definition) => {
                self.parts.extend(definition.dependencies());
                self.conversions.extend(definition.conversions());
            }
            None => self.conversions.extend([Conversion::ANY]),
        }
    }
}

pub(super) type Address = (Oid, Oid, u32);

fn listed(env: &Env, scope: &Scope) -> impl Iterator<Item = (Address, Address, &'static str)> {
    scope
        .objects(&env.catalog)
        .flat_map(|object| of_object(env, object))
        // No table holds the OID of a membership, so the publications list these rows.
        .filter(|found| !matches!(found.dependent, Target::Published(..)))
        .flat_map(move |found| {
            let rows = match found.kind {
                Kind::Inherited => partitions::listed(&env.catalog, found),
                Kind::Normal => vec![(found.referenced, "n")],
                Kind::Automatic => vec![(found.referenced, "a")],
                Kind::Internal => vec![(found.referenced, "i")],
            };
            let dependent = found.dependent.address(&env.catalog);
            (rows.into_iter())
                .map(move |(referenced, kind)| (dependent, referenced.address(&env.catalog), kind))
        })
        .chain(
            scope
                .objects(&env.catalog)
                .filter_map(|object| of_row_type(object)),
        )
        .chain(extension_types(env))
        .chain(super::members::dependencies(&env.catalog, scope))
        .chain(super::publications::dependencies(&env.catalog, scope))
        .chain(super::text_search::members_of_unaccent(env))
}

/// The types that extensions bring. Dumps leave them to CREATE EXTENSION.
fn extension_types(env: &Env) -> impl Iterator<Item = (Address, Address, &'static str)> {
    let types = BUILT_IN.iter().filter(|ty| ty.oid.extension().is_some());
    types.filter_map(|ty| {
        let extension = Target::Extension(env.catalog.type_holder(ty.oid)?);
        Some(((target::PG_TYPE, ty.oid, 0), extension.address(&env.catalog), "e"))
    })
}

/// A row type is a part of its table or view, and the relation of a composite type a part of that.
/// From this, dumps learn in which order to create types.
fn of_row_type(object: &Object) -> Option<(Address, Address, &'static str)> {
    let ty = (target::PG_TYPE, object.ty().filter(|ty| ty.is_composite())?, 0);
    let relation = (PG_CLASS, object.oid(), 0);
    Some(match object.as_type() {
        Some(_) => (relation, ty, "i"),
        None => (ty, relation, "i"),
    })
}

fn describe_object(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let named = |kind, ty| {
        Some(format!(
            "{kind} {}",
            super::identifiers::name_of(env, oid_at(args, 1), ty)?
        ))
    };
    let class = builtins()
        .relation_by_oid(oid_at(args, 0))
        .map(|class| class.name);
    Ok(text_or_null(match class {
        Some("pg_type") => named("type", Oid::REGTYPE),
        Some("pg_proc") => named("function", Oid::REGPROCEDURE),
        Some("pg_operator") => named("operator", Oid::REGOPERATOR),
        Some("pg_publication" | "pg_publication_rel" | "pg_publication_namespace") => {
            super::publications::describe(env, oid_at(args, 1))
        }
        Some(catalog @ ("pg_opclass" | "pg_opfamily")) => {
            let kind = if catalog == "pg_opclass" {
                "class"
            } else {
                "family"
            };
            let found = super::access_methods::find(env, oid_at(args, 0), oid_at(args, 1));
            found.map(|(schema, name, method)| {
                let name = match super::procedures::is_searched(env, schema) {
                    true => name.to_owned(),
                    false => super::names::qualified(env, schema, name),
                };
                format!("operator {kind} {name} for access method {method}")
            })
        }
        Some("pg_authid") => named("role", Oid::REGROLE),
        _ => int_at(args, 2)
            .and_then(|id| Target::at(&env.catalog, (oid_at(args, 0), oid_at(args, 1), id)))
            .map(|found| found.describe(env)),
    }))
}

/// An environment in which the definitions of an object bind, whichever session asks.
fn env_of(catalog: &Arc<Catalog>, object: &Object) -> Env {
    let context = Context {
        database: catalog.database.name.clone(),
        // The definitions of temporary objects bind only in their session.
        temporary_schema: Some(object.schema()).filter(|schema| catalog.is_temporary_schema(*schema)),
        ..catalog.database.context()
    };
    Env::new(Arc::new(context), catalog.clone())
}

/// The objects whose descriptors hold what an object and its parts depend on, and the extensions
/// among those dependencies.
pub fn mentioned(catalog: &Arc<Catalog>, object: &Object) -> Vec<Oid> {
    let needed = |found: Dependency| match found.referenced {
        Target::Extension(oid) => [extensions::find(catalog, oid).map(|found| found.0), Some(oid)],
        target => [target.object(catalog), None],
    };
    of_object(&env_of(catalog, object), object)
        .into_iter()
        .flat_map(needed)
        .flatten()
        .collect()
}

/// The conversions that the definitions of an object make.
pub fn conversions(catalog: &Arc<Catalog>, object: &Object) -> BTreeSet<Conversion> {
    collect(&env_of(catalog, object), object).conversions
}

/// The dependencies of an object and its parts.
pub(super) fn of_object(env: &Env, object: &Object) -> Vec<Dependency> {
    collect(env, object).all
}

fn collect<'a>(env: &'a Env, object: &'a Object) -> Collector<'a> {
    let mut found = Collector {
        env,
        object,
        all: Vec::new(),
        conversions: BTreeSet::new(),
    };
    let own = Target::Object(object.oid());
    if object.as_schema().is_none() {
        found.add(own, Target::Object(object.schema()), Kind::Normal);
    }
    object.columns().for_each(|column| found.column(column));
    object
        .triggers()
        .iter()
        .for_each(|trigger| found.trigger(trigger));
    match object {
        Object::Schema(schema) => {
            for extension in &schema.extensions {
                found.add(Target::Extension(extension.oid), own, Kind::Normal);
            }
        }
        Object::Table(table) => {
            table.shown_indexes().for_each(|index| found.index(table, index));
            table.of_type.into_iter().for_each(|ty| found.uses_type(own, ty));
            found.constraints(table);
            found.policies(table);
            found.selections(table);
            found.partitioning(table);
            for part in table.partition_key.iter().flat_map(|key| &key.parts) {
                found.uses_collation(own, part.key.collation.as_deref());
            }
            table.source_view().iter().for_each(|view| found.view(view));
        }
        Object::View(view) => found.view(view),
        Object::Routine(routine) => {
            let used = found.parts_of(super::routines::dependencies(env, routine));
            found.uses(own, &used, Kind::Automatic);
        }
        Object::Sequence(sequence) => {
            if let Some((table, id)) = sequence.owned_by {
                let column = env.catalog.table(table).and_then(|table| table.column(id));
                // A former serial column may own a second sequence.
                let is_identity =
                    column.is_some_and(|column| super::sequences::is_identity_of(sequence, column));
                found.add(
                    own,
                    Target::Column(table, id),
                    if is_identity {
                        Kind::Internal
                    } else {
                        Kind::Automatic
                    },
                );
            }
        }
        Object::Type(own) => found.domain(own),
        Object::Enum(_) | Object::Collation(_) => {}
    }
    found
}

struct Collector<'a> {
    env: &'a Env,
    object: &'a Object,
    all: Vec<Dependency>,
    conversions: BTreeSet<Conversion>,
}

impl Collector<'_> {
    fn add(&mut self, dependent: Target, referenced: Target, kind: Kind) {
        let dependency = Dependency {
            dependent,
            referenced,
            kind,
        };
        // What is built in cannot be dropped.
        let exists = match referenced {
            Target::Object(oid) | Target::Column(oid, _) => {
                oid != PG_CATALOG && self.env.catalog.object(oid).is_some()
            }
            _ => true,
        };
        if exists && !self.all.contains(&dependency) {
            self.all.push(dependency);
        }
    }

    /// What a definition uses, by object and column. `own`: the kind within the same relation.
    fn uses(&mut self, dependent: Target, used: &[(Oid, u32)], own: Kind) {
        for &(oid, id) in used {
            let referenced = match id {
                0 if used.iter().any(|other| other.0 == oid && other.1 != 0) => continue,
                0 if self.env.catalog.object(oid).is_some() => Target::Object(oid),
                0 => match self.env.catalog.index(oid) {
                    Some((table, index)) if index.is_constraint => Target::Constraint(table.oid, oid),
                    Some(_) => Target::Index(oid),
                    None if extensions::find(&self.env.catalog, oid).is_some() => Target::Extension(oid),
                    None => continue,
                },
                _ => Target::Column(oid, id),
            };
            self.add(
                dependent,
                referenced,
                if oid == self.object.oid() {
                    own
                } else {
                    Kind::Normal
                },
            );
        }
    }

    /// The parts among what definitions use. It keeps their conversions.
    fn parts_of(&mut self, used: Used) -> Vec<(Oid, u32)> {
        self.conversions.extend(used.conversions);
        used.parts
    }

    fn used_by(&mut self, text: &str, ty: Option<Type>) -> Vec<(Oid, u32)> {
        let (env, table) = (self.env, self.object.as_table());
        self.parts_of(expressions::dependencies(
            &env.catalog,
            &env.context,
            table,
            text,
            ty,
        ))
    }

    fn uses_type(&mut self, dependent: Target, ty: Oid) {
        if let Some(holder) = self.env.catalog.type_holder(ty) {
            self.uses(dependent, &[(holder, 0)], Kind::Normal);
        }
    }

    fn uses_collation(&mut self, dependent: Target, stored: Option<&str>) {
        if let Some(found) = stored
            .and_then(Collation::named)
            .filter(|found| !found.is_built_in())
        {
            self.add(dependent, Target::Object(found.oid()), Kind::Normal);
        }
    }

    fn domain(&mut self, found: &UserType) {
        let (catalog, own) = (&self.env.catalog, Target::Object(found.oid));
        if let Some(range) = found.as_range() {
            self.uses_type(own, range.subtype);
            let function = range.difference.as_ref().and_then(|function| match function {
                Support::Routine(oid) => Some(*oid),
                Support::BuiltIn(_) => None,
            });
            for needed in range.multirange_schema.into_iter().chain(function) {
                self.add(own, Target::Object(needed), Kind::Normal);
            }
        }
        let Some(domain) = found.as_domain() else { return };
        self.uses_type(own, domain.over.oid);
        self.uses_collation(own, domain.collation.as_deref());
        if let Some(text) = &domain.default {
            let mut used = self.used_by(text, Some(catalog.base_type(domain.over)));
            used.retain(|(oid, _)| *oid != found.oid);
            self.uses(own, &used, Kind::Normal);
        }
        let table = catalog.value_table(found);
        for check in &domain.checks {
            let used =
                expressions::dependencies(catalog, &self.env.context, table.as_ref(), &check.condition, None);
            let mut used = self.parts_of(used);
            used.push((found.oid, 0));
            self.uses(Target::Constraint(found.oid, check.oid), &used, Kind::Automatic);
        }
    }

    fn column(&mut self, column: &Column) {
        let oid = self.object.oid();
        let (own, default) = (Target::Column(oid, column.id), Target::Default(oid, column.id));
        // A view cannot lose a column.
        let dependent = self.object.any_view().map_or(own, |_| Target::Query(oid));
        self.uses_type(dependent, column.declared().oid);
        self.uses_collation(dependent, column.collation.as_deref());
        if let Some(text) = super::attributes::expression_of(column) {
            self.add(
                default,
                own,
                if column.generated.is_some() {
                    Kind::Internal
                } else {
                    Kind::Automatic
                },
            );
            // A default names no column, and a wide table would make a large scope for each.
            let table = self.object.as_table().filter(|_| column.generated.is_some());
            let Env { catalog, context, .. } = self.env;
            let used = self.parts_of(expressions::dependencies(
                catalog,
                context,
                table,
                text,
                Some(column.ty),
            ));
            self.uses(default, &used, Kind::Normal);
        }
    }

    fn index(&mut self, table: &Table, index: &Index) {
        let mut own = Target::Index(index.oid);
        if index.is_constraint {
            own = Target::Constraint(table.oid, index.oid);
            self.add(Target::Index(index.oid), own, Kind::Internal);
        }
        let columns: Vec<_> = index
            .column_ids()
            .iter()
            .chain(&index.included)
            .map(|id| (table.oid, *id))
            .collect();
        self.uses(own, &columns, Kind::Automatic);
        for key in &index.columns {
            self.uses_collation(Target::Index(index.oid), key.collation.as_deref());
        }
        if index.is_inverted() {
            for class in super::indexes::operator_classes(self.env, table, index)
                .into_iter()
                .flatten()
            {
                if let Some((_, Some(extension))) = class.home(&self.env.catalog) {
                    self.add(
                        Target::Index(index.oid),
                        Target::Extension(extension),
                        Kind::Normal,
                    );
                }
            }
        }
        for text in index.expressions() {
            let used = self.used_by(text, None);
            self.uses(own, &used, Kind::Automatic);
        }
    }

    fn constraints(&mut self, table: &Table) {
        for check in &table.checks {
            let mut used = self.used_by(&check.condition, None);
            used.push((table.oid, 0));
            self.uses(Target::Constraint(table.oid, check.oid), &used, Kind::Automatic);
        }
        for (column, found) in table.not_nulls() {
            let own = Target::Constraint(table.oid, found.oid);
            self.add(own, Target::Column(table.oid, column.id), Kind::Automatic);
        }
        for key in &table.foreign_keys {
            let own = Target::Constraint(table.oid, key.oid);
            for (from, to) in key.columns.iter().zip(&key.to_columns) {
                self.add(own, Target::Column(table.oid, *from), Kind::Automatic);
                self.add(own, Target::Column(key.to, *to), Kind::Normal);
            }
            if let Some(index) = super::constraints::referenced_index(&self.env.catalog, key) {
                self.add(own, Target::Index(index.oid), Kind::Normal);
            }
        }
    }

    fn trigger(&mut self, trigger: &Trigger) {
        let (env, relation) = (self.env, self.object.oid());
        let own = Target::Trigger(relation, trigger.oid);
        self.add(own, Target::Object(relation), Kind::Automatic);
        let from = trigger.constraint.as_ref().and_then(|constraint| constraint.from);
        for oid in trigger.named_objects() {
            let kind = if from == Some(oid) {
                Kind::Automatic
            } else {
                Kind::Normal
            };
            self.add(own, Target::Object(oid), kind);
        }
        if trigger.constraint.is_some() {
            self.add(Target::Constraint(relation, trigger.oid), own, Kind::Internal);
        }
        let used = super::triggers::dependencies(&env.catalog, &env.context, self.object, trigger);
        let used = self.parts_of(used);
        self.uses(own, &used, Kind::Normal);
    }

    fn policies(&mut self, table: &Table) {
        for policy in &table.row_security.policies {
            let own = Target::Policy(table.oid, policy.oid);
            self.add(own, Target::Object(table.oid), Kind::Automatic);
            let used = super::policies::dependencies(&self.env.catalog, &self.env.context, table, policy);
            let used = self.parts_of(used);
            self.uses(own, &used, Kind::Normal);
        }
    }

    fn selections(&mut self, table: &Table) {
        for (_, member, selection) in self.env.catalog.selections_of(table.oid) {
            for id in selection.used_columns() {
                self.add(
                    Target::Published(table.oid, member),
                    Target::Column(table.oid, id),
                    Kind::Normal,
                );
            }
        }
    }

    fn view(&mut self, view: &View) {
        let query = Target::Query(view.oid);
        self.add(query, Target::Object(view.oid), Kind::Internal);
        let used = self.parts_of(views::dependencies(&self.env.catalog, &self.env.context, view));
        self.uses(query, &used, Kind::Internal);
    }
}
