//! The objects, and the parts of objects, between which there are dependencies.

use meridian_sql_ir::catalog::{Catalog, FIRST_OID, Object};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::Oid;

use crate::parts::Part;
use crate::{builtins, extensions, names, operators, policies, routines, triggers};

pub(crate) const PG_TYPE: Oid = Oid(1247);
const PG_PROC: Oid = Oid(1255);
pub(crate) const PG_CLASS: Oid = Oid(1259);
const PG_ATTRDEF: Oid = Oid(2604);
const PG_CAST: Oid = Oid(2605);
const PG_CONSTRAINT: Oid = Oid(2606);
const PG_NAMESPACE: Oid = Oid(2615);
const PG_OPERATOR: Oid = Oid(2617);
const PG_REWRITE: Oid = Oid(2618);
const PG_TRIGGER: Oid = Oid(2620);
const PG_EXTENSION: Oid = Oid(3079);
const PG_POLICY: Oid = Oid(3256);
const PG_COLLATION: Oid = Oid(3456);

/// Something that can be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// A schema, table, view, sequence, type, collation or routine.
    Object(Oid),
    /// A relation, and the id of its column.
    Column(Oid, u32),
    /// The default or the generation expression of such a column.
    Default(Oid, u32),
    /// An index.
    Index(Oid),
    /// A table or a domain, and its constraint.
    Constraint(Oid, Oid),
    /// A table or view, and its trigger.
    Trigger(Oid, Oid),
    /// A table, and its policy.
    Policy(Oid, Oid),
    /// A table, and its membership in a publication that has a row filter or a column list.
    Published(Oid, Oid),
    /// The query of a view.
    Query(Oid),
    /// An extension.
    Extension(Oid),
}

pub(crate) fn constraint_name(holder: &Object, oid: Oid) -> Option<&str> {
    let checks = holder.as_type().into_iter().flat_map(|found| found.checks());
    let of_table = holder
        .as_table()
        .into_iter()
        .flat_map(|table| table.constraints());
    let mut all = checks
        .map(|check| (check.name.as_str(), check.oid))
        .chain(of_table);
    all.find_map(|(name, known)| (known == oid).then_some(name))
}

impl Target {
    /// The object whose descriptor holds it.
    pub fn object(self, catalog: &Catalog) -> Option<Oid> {
        match self {
            Self::Object(oid)
            | Self::Column(oid, _)
            | Self::Default(oid, _)
            | Self::Constraint(oid, _)
            | Self::Trigger(oid, _)
            | Self::Policy(oid, _)
            | Self::Published(oid, _)
            | Self::Query(oid) => Some(oid),
            Self::Index(oid) => catalog.index(oid).map(|(table, _)| table.oid),
            Self::Extension(_) => None,
        }
    }

    /// Orders targets by their creation, and the columns of a relation from the last.
    pub fn age(self) -> (Oid, i64) {
        match self {
            Self::Column(oid, id) => (oid, -i64::from(id)),
            Self::Default(oid, id) => (oid, id.into()),
            Self::Object(oid)
            | Self::Index(oid)
            | Self::Constraint(_, oid)
            | Self::Trigger(_, oid)
            | Self::Policy(_, oid)
            | Self::Published(_, oid)
            | Self::Query(oid)
            | Self::Extension(oid) => (oid, 0),
        }
    }

    /// The system relation that lists it, its OID there, and its column number.
    pub(crate) fn address(self, catalog: &Catalog) -> (Oid, Oid, u32) {
        match self {
            Self::Object(oid) => match catalog.object(oid).map(|object| &**object) {
                Some(Object::Schema(_)) => (PG_NAMESPACE, oid, 0),
                Some(Object::Routine(found)) if found.as_operator().is_some() => (PG_OPERATOR, oid, 0),
                Some(Object::Routine(found)) if found.as_cast().is_some() => (PG_CAST, oid, 0),
                Some(Object::Routine(_)) => (PG_PROC, oid, 0),
                Some(Object::Collation(_)) => (PG_COLLATION, oid, 0),
                Some(Object::Enum(_)) => (PG_TYPE, oid, 0),
                Some(Object::Type(found)) => (PG_TYPE, found.ty(), 0),
                _ => (PG_CLASS, oid, 0),
            },
            Self::Column(oid, id) => (PG_CLASS, oid, id),
            Self::Default(oid, id) => (PG_ATTRDEF, Part::Default.oid(catalog, oid, id), 0),
            Self::Index(oid) => (PG_CLASS, oid, 0),
            Self::Constraint(_, oid) => (PG_CONSTRAINT, oid, 0),
            Self::Trigger(_, oid) => (PG_TRIGGER, oid, 0),
            Self::Policy(_, oid) => (PG_POLICY, oid, 0),
            Self::Published(_, oid) => (crate::publications::PG_PUBLICATION_REL, oid, 0),
            Self::Query(oid) => (PG_REWRITE, oid, 0),
            Self::Extension(oid) => (PG_EXTENSION, oid, 0),
        }
    }

    /// The reverse of [`Self::address`], if there is such an object.
    pub(crate) fn at(catalog: &Catalog, address: (Oid, Oid, u32)) -> Option<Self> {
        let (class, oid, id) = address;
        let found = match (class, catalog.object(oid)) {
            (PG_TRIGGER, _) => Self::Trigger(triggers::find(catalog, oid)?.0.oid(), oid),
            (PG_CONSTRAINT, _) => {
                let mut holders = catalog.holders(oid);
                Self::Constraint(
                    holders
                        .find(|holder| constraint_name(holder, oid).is_some())?
                        .oid(),
                    oid,
                )
            }
            (PG_POLICY, _) => Self::Policy(policies::find(catalog, oid)?.0, oid),
            (PG_ATTRDEF, _) => {
                let (object, id) = Part::Default.find(catalog, oid)?;
                Self::Default(object, id)
            }
            (PG_EXTENSION, _) => Self::Extension(extensions::find(catalog, oid)?.1.oid),
            (PG_REWRITE, object) => Self::Query(object?.any_view()?.oid),
            (_, Some(_)) if id == 0 => Self::Object(oid),
            (_, Some(object)) => Self::Column(oid, object.columns().find(|column| column.id == id)?.id),
            (_, None) if oid.0 < FIRST_OID => builtins().relation_by_oid(oid).map(|_| Self::Object(oid))?,
            (_, None) => Self::Index(catalog.index(oid)?.1.oid),
        };
        (found.address(catalog) == address).then_some(found)
    }

    /// What messages call it.
    pub fn describe(self, env: &Env) -> String {
        let relation = |oid| names::relation_name(env, oid).unwrap_or_default();
        let whole = |oid| Self::Object(oid).describe(env);
        match self {
            Self::Object(oid) => match env.catalog.object(oid).map(|object| &**object) {
                Some(Object::Schema(schema)) => format!("schema {}", schema.name),
                Some(Object::Routine(found)) if found.as_operator().is_some() => {
                    format!("operator {}", operators::text(env, found, true))
                }
                Some(Object::Routine(found)) if found.as_cast().is_some() => {
                    let types: Vec<String> = found.types().map(|ty| names::type_name(env, ty)).collect();
                    format!("cast from {}", types.join(" to "))
                }
                Some(Object::Routine(routine)) => {
                    format!("function {}", routines::signature_text(env, routine))
                }
                Some(Object::Collation(found)) => {
                    format!("collation {}", crate::collations::shown(env, found.rules))
                }
                Some(Object::Enum(_)) => format!("type {}", names::type_name(env, oid)),
                Some(Object::Type(found)) => format!("type {}", names::type_name(env, found.ty())),
                other => format!("{} {}", other.map_or("table", Object::kind), relation(oid)),
            },
            Self::Column(oid, id) => {
                let column = env
                    .catalog
                    .object(oid)
                    .and_then(|object| object.columns().find(|column| column.id == id));
                let is_type = env.catalog.user_type(oid).is_some();
                format!(
                    "column {} of {}{}",
                    column.map_or("", |column| &column.name),
                    if is_type { "composite " } else { "" },
                    whole(oid)
                )
            }
            Self::Default(oid, id) => format!("default value for {}", Self::Column(oid, id).describe(env)),
            Self::Index(oid) => format!("index {}", relation(oid)),
            Self::Constraint(table, oid) => {
                let holder = env.catalog.object(table);
                let name = holder
                    .and_then(|holder| constraint_name(holder, oid))
                    .unwrap_or_default();
                match holder.and_then(|holder| holder.as_type()) {
                    Some(_) => format!("constraint {name}"),
                    None => format!("constraint {name} on {}", whole(table)),
                }
            }
            Self::Trigger(relation, oid) => {
                let name = triggers::find(&env.catalog, oid).map_or("", |(_, trigger)| &trigger.name);
                format!("trigger {name} on {}", whole(relation))
            }
            Self::Policy(table, oid) => {
                let name = policies::find(&env.catalog, oid).map_or("", |(_, policy)| &policy.name);
                format!("policy {name} on {}", whole(table))
            }
            Self::Published(_, oid) => crate::publications::describe(env, oid).unwrap_or_default(),
            Self::Query(oid) => format!("rule _RETURN on {}", whole(oid)),
            Self::Extension(oid) => {
                let found = extensions::find(&env.catalog, oid);
                format!(
                    "extension {}",
                    found.map(|(_, found)| found.name).unwrap_or_default()
                )
            }
        }
    }
}
