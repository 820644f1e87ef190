//! The constraints of tables and domains.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{
    Action, Catalog, Check, Column, DomainCheck, ForeignKey, Index, NotNull, Object, PG_CATALOG, Table,
    UserType,
};
use meridian_sql_ir::expr::{Env, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::arguments::{is_true_at, oid_at, text_or_null};
use crate::declare::{NO_OID, relation};
use crate::dependencies::{Target, inherited_from};
use crate::domains::{node_tree, shown_check};
use crate::keys;
use crate::{expressions, names};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_constraint = 2606,
        keys = &[
            keys::constraint_oid("oid"),
            keys::oid_or_none("conrelid"),
            keys::oid_or_none("contypid"),
            keys::referenced_oid("confrelid"),
            keys::constraint_name("conname"),
        ];
    |env, scope| for constraint in scope.objects(&env.catalog)
        .flat_map(|object| of_object(object).chain(derived(env, object.as_table())));
    oid: oid = constraint.oid,
    conname: name = &*constraint.name,
    connamespace: oid = constraint.of_type().map_or(constraint.table.schema, |domain| domain.schema),
    contype: char = constraint.kind().0,
    condeferrable: bool = constraint.initially_deferred().is_some(),
    condeferred: bool = constraint.initially_deferred() == Some(true),
    convalidated: bool = constraint.is_validated(),
    conrelid: oid = constraint.table.oid,
    contypid: oid = constraint.of_type().map_or(NO_OID, |domain| domain.oid),
    conindid: oid = constraint.index(env).map_or(NO_OID, |index| index.oid),
    conparentid: oid = constraint.parent(env).filter(|_| !constraint.is_check()).unwrap_or(NO_OID),
    confrelid: oid = constraint.foreign_key().map_or(NO_OID, |key| key.to),
    confupdtype: char = constraint.foreign_key().map_or(" ", |key| action(key.on_update).0),
    confdeltype: char = constraint.foreign_key().map_or(" ", |key| action(key.on_delete).0),
    confmatchtype: char =
        constraint.foreign_key().map_or(" ", |key| if key.is_match_full { "f" } else { "s" }),
    conislocal: bool = constraint.parent(env).is_none(),
    coninhcount: int4 = i32::from(constraint.parent(env).is_some()),
    connoinherit: bool = constraint.is_no_inherit(env),
    conkey: int2_array = non_empty(constraint.columns(env)),
    confkey: int2_array = constraint.foreign_key().map(|key| key.to_columns.clone()),
    conpfeqop: oid_array = constraint.equalities(env, |referenced, own| [referenced, own]),
    conppeqop: oid_array = constraint.equalities(env, |referenced, _| [referenced; 2]),
    conffeqop: oid_array = constraint.equalities(env, |_, own| [own; 2]),
    confdelsetcols: int2_array =
        constraint.foreign_key().and_then(|key| non_empty(key.on_delete_columns.clone())),
    conexclop: oid_array = constraint.operators(env),
    conbin: text = constraint.check().map(|check| check.condition.clone())
        .or_else(|| constraint.domain().map(|(domain, check)| node_tree(domain, &check.condition))),
}];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("pg_get_constraintdef", &[Oid::OID], Oid::TEXT, definition),
    Descriptor::catalog(
        "pg_get_constraintdef",
        &[Oid::OID, Oid::BOOL],
        Oid::TEXT,
        definition,
    ),
];

/// A row of `pg_constraint`.
#[derive(Clone)]
pub(super) struct Constraint<'a> {
    pub(super) table: &'a Table,
    pub(super) oid: Oid,
    pub(super) name: Cow<'a, str>,
    source: Source<'a>,
}

#[derive(Clone)]
enum Source<'a> {
    Key {
        index: &'a Index,
        is_primary: bool,
    },
    Check(&'a Check),
    ForeignKey(&'a ForeignKey),
    /// What a foreign key shows for a partition of the table to which it refers.
    Derived(Arc<ForeignKey>),
    Trigger,
    Domain(&'a UserType, &'a DomainCheck),
    NotNull(&'a Column, &'a NotNull),
    DomainNotNull(&'a UserType),
}

/// The table of the constraints of domains. Its OID is 0.
static NO_TABLE: LazyLock<Table> = LazyLock::new(|| Table::new(NO_OID, NO_OID, String::new(), String::new()));

fn of_object(object: &Object) -> impl Iterator<Item = Constraint<'_>> {
    let of_domain = object.as_type().into_iter().flat_map(|domain| {
        domain.checks().iter().map(move |check| Constraint {
            table: &NO_TABLE,
            oid: check.oid,
            name: check.name.as_str().into(),
            source: Source::Domain(domain, check),
        })
    });
    let not_null = object.as_type().and_then(|domain| {
        let found = domain.as_domain()?.not_null_constraint.as_ref()?;
        Some(Constraint {
            table: &NO_TABLE,
            oid: found.oid,
            name: found.name.as_str().into(),
            source: Source::DomainNotNull(domain),
        })
    });
    object
        .as_table()
        .into_iter()
        .flat_map(of_table)
        .chain(of_domain)
        .chain(not_null)
}

pub(super) fn of_table(table: &Table) -> impl Iterator<Item = Constraint<'_>> {
    let keys = table
        .index_constraints()
        .map(|(index, is_primary)| (index.oid, &index.name, Source::Key { index, is_primary }));
    let checks = table
        .checks
        .iter()
        .map(|check| (check.oid, &check.name, Source::Check(check)));
    let foreign = table
        .foreign_keys
        .iter()
        .map(|key| (key.oid, &key.name, Source::ForeignKey(key)));
    keys.chain(checks)
        .chain(foreign)
        .chain(
            table
                .not_nulls()
                .map(|(column, found)| (found.oid, &found.name, Source::NotNull(column, found))),
        )
        .chain(
            table
                .trigger_constraints()
                .map(|(oid, found)| (oid, &found.name, Source::Trigger)),
        )
        .map(move |(oid, name, source)| Constraint {
            table,
            oid,
            name: name.as_str().into(),
            source,
        })
}

/// The constraints that the foreign keys of a table show for the partitions to which they refer.
pub(super) fn derived<'a>(env: &Env, table: Option<&'a Table>) -> Vec<Constraint<'a>> {
    let Some(table) = table else { return Vec::new() };
    let keys = env.catalog.derived_keys(table).into_iter();
    keys.map(|(_, key)| Constraint::derived(table, key)).collect()
}

impl<'a> Constraint<'a> {
    fn derived(table: &'a Table, key: ForeignKey) -> Self {
        Self {
            table,
            oid: key.oid,
            name: key.name.clone().into(),
            source: Source::Derived(Arc::new(key)),
        }
    }

    /// Its letter and its keywords.
    pub(super) fn kind(&self) -> (&'static str, &'static str) {
        match self.source {
            Source::Key { is_primary: true, .. } => ("p", "PRIMARY KEY"),
            Source::Key { .. } if self.is_exclusion() => ("x", "EXCLUDE"),
            Source::Key { .. } => ("u", "UNIQUE"),
            Source::Check(_) | Source::Domain(..) => ("c", "CHECK"),
            Source::NotNull(..) | Source::DomainNotNull(_) => ("n", "NOT NULL"),
            Source::ForeignKey(_) | Source::Derived(_) => ("f", "FOREIGN KEY"),
            Source::Trigger => ("t", "TRIGGER"),
        }
    }

    pub(super) fn is_exclusion(&self) -> bool {
        matches!(self.source, Source::Key { index, .. } if index.is_exclusion() && !index.is_temporal)
    }

    /// Whether it has WITHOUT OVERLAPS.
    pub(super) fn is_temporal(&self) -> bool {
        matches!(self.source, Source::Key { index, .. } if index.is_temporal)
    }

    pub(super) fn is_enforced(&self) -> bool {
        self.check().is_none_or(|check| !check.is_not_enforced)
            && self.foreign_key().is_none_or(|key| !key.is_not_enforced)
    }

    /// Whether it is a CHECK or NOT NULL constraint of a table, which the standard counts as one.
    pub(super) fn is_check(&self) -> bool {
        matches!(self.source, Source::Check(_) | Source::NotNull(..))
    }

    /// The column of a NOT NULL constraint.
    pub(super) fn required_column(&self) -> Option<&'a Column> {
        match self.source {
            Source::NotNull(column, _) => Some(column),
            _ => None,
        }
    }

    fn of_type(&self) -> Option<&'a UserType> {
        match self.source {
            Source::Domain(domain, _) | Source::DomainNotNull(domain) => Some(domain),
            _ => None,
        }
    }

    /// The constraint of a partitioned table for which it stands in a partition.
    fn parent(&self, env: &Env) -> Option<Oid> {
        if let Source::Derived(key) = &self.source {
            return key.inherited_from;
        }
        self.table.listed_parent()?;
        match inherited_from(&env.catalog, Target::Constraint(self.table.oid, self.oid))? {
            Target::Constraint(_, oid) => Some(oid),
            _ => None,
        }
    }

    fn is_no_inherit(&self, env: &Env) -> bool {
        match self.source {
            Source::Check(check) => check.is_no_inherit,
            Source::NotNull(_, found) => found.is_no_inherit,
            Source::Domain(..) | Source::DomainNotNull(_) | Source::Derived(_) => false,
            Source::ForeignKey(_) if self.table.is_partitioned() => false,
            Source::Key { .. } | Source::ForeignKey(_) | Source::Trigger => self.parent(env).is_none(),
        }
    }

    /// For each column of a foreign key, the operator `=`. `operands` chooses its operands from the
    /// types of the referenced column and of this one.
    fn equalities(&self, env: &Env, operands: fn(Oid, Oid) -> [Oid; 2]) -> Option<Vec<Oid>> {
        let key = self.foreign_key()?;
        let compared = |table: &Table, id: u32| {
            Some(OperatorClass::default_for(&env.catalog, "btree", table.column(id)?.ty.oid)?.input)
        };
        let equality = |(own, referenced): (&u32, &u32)| {
            let (referenced, own) = (
                compared(env.catalog.table(key.to)?, *referenced)?,
                compared(self.table, *own)?,
            );
            // Without an operator for both types, the value is converted to the referenced one.
            let own = super::operators::exact("=", &[referenced, own]).map_or(referenced, |_| own);
            super::operators::exact("=", &operands(referenced, own))
        };
        key.columns.iter().zip(&key.to_columns).map(equality).collect()
    }

    /// The operators of an exclusion constraint.
    fn operators(&self, env: &'a Env) -> Option<Vec<Oid>> {
        (self.is_exclusion() || self.is_temporal()).then_some(())?;
        let index = self.index(env)?;
        let classes = super::indexes::operator_classes(env, self.table, index);
        let operators = classes.into_iter().zip(&index.exclusion).map(|(class, symbol)| {
            let found = class.and_then(|class| super::builtins().functions.exact(symbol, &[class.input; 2]));
            found.map_or(NO_OID, |operator| Oid(operator.id.0))
        });
        Some(operators.collect())
    }

    pub(super) fn check(&self) -> Option<&'a Check> {
        match self.source {
            Source::Check(check) => Some(check),
            _ => None,
        }
    }

    fn domain(&self) -> Option<(&'a UserType, &'a DomainCheck)> {
        match self.source {
            Source::Domain(domain, check) => Some((domain, check)),
            _ => None,
        }
    }

    pub(super) fn foreign_key(&self) -> Option<&ForeignKey> {
        match &self.source {
            Source::ForeignKey(key) => Some(*key),
            Source::Derived(key) => Some(&**key),
            _ => None,
        }
    }

    /// The index that enforces it, or that a foreign key refers to.
    pub(super) fn index(&self, env: &'a Env) -> Option<&'a Index> {
        match self.source {
            Source::Key { index, .. } => Some(index),
            Source::ForeignKey(key) => referenced_index(&env.catalog, key),
            Source::Derived(ref key) => referenced_index(&env.catalog, key),
            Source::Check(_)
            | Source::Trigger
            | Source::Domain(..)
            | Source::NotNull(..)
            | Source::DomainNotNull(_) => None,
        }
    }

    /// `None`: it is not deferrable.
    pub(super) fn initially_deferred(&self) -> Option<bool> {
        match &self.source {
            Source::Derived(key) => key.is_deferrable.then_some(key.is_deferred),
            _ => self.table.initially_deferred(self.oid),
        }
    }

    fn is_validated(&self) -> bool {
        self.check().is_none_or(|check| !check.is_unchecked)
            && self.domain().is_none_or(|(_, check)| !check.is_unchecked)
            && self.foreign_key().is_none_or(|key| !key.is_unchecked)
            && self.required_column().is_none_or(|column| column.not_null)
    }

    pub(super) fn columns(&self, env: &Env) -> Vec<u32> {
        match self.source {
            Source::Key { index, .. } => index.column_ids(),
            Source::ForeignKey(key) => key.columns.clone(),
            Source::Derived(ref key) => key.columns.clone(),
            Source::Trigger => Vec::new(),
            Source::Check(check) => columns_read(env, self.table, &check.condition),
            Source::NotNull(column, _) => vec![column.id],
            Source::Domain(..) | Source::DomainNotNull(_) => Vec::new(),
        }
    }

    /// Its definition after the keywords.
    pub(super) fn clauses(&self, env: &Env, is_pretty: bool) -> String {
        let mut text = match self.source {
            Source::Key { index, .. } if self.is_exclusion() => {
                super::indexes::clauses(env, self.table, index, &index.exclusion, is_pretty)
            }
            Source::Key { index, .. } => {
                let nulls = if index.nulls_not_distinct {
                    "NULLS NOT DISTINCT "
                } else {
                    ""
                };
                let columns = names::column_list(env, self.table, &index.column_ids());
                let period = if index.is_temporal {
                    " WITHOUT OVERLAPS"
                } else {
                    ""
                };
                format!(
                    "{nulls}({columns}{period}){}",
                    super::indexes::include_clause(env, self.table, index)
                )
            }
            Source::Check(check) => {
                let inherit = if check.is_no_inherit { " NO INHERIT" } else { "" };
                let condition = expressions::shown(env, Some(self.table), &check.condition, None, is_pretty);
                format!("({condition}){inherit}")
            }
            Source::ForeignKey(key) => references(env, self.table, key),
            Source::Derived(ref key) => references(env, self.table, key),
            Source::NotNull(column, found) => {
                names::quoted(env, &column.name) + if found.is_no_inherit { " NO INHERIT" } else { "" }
            }
            Source::Trigger | Source::DomainNotNull(_) => String::new(),
            Source::Domain(domain, check) => {
                format!("({})", shown_check(env, domain, &check.condition, is_pretty))
            }
        };
        text += match self.initially_deferred() {
            None => "",
            Some(false) => " DEFERRABLE",
            Some(true) => " DEFERRABLE INITIALLY DEFERRED",
        };
        text + match (self.is_enforced(), self.is_validated()) {
            (false, _) => " NOT ENFORCED",
            (true, false) => " NOT VALID",
            (true, true) => "",
        }
    }
}

/// The ids of the columns that a stored expression reads, in the order of their first use.
pub(super) fn columns_read(env: &Env, table: &Table, text: &str) -> Vec<u32> {
    let mut ids = Vec::new();
    if let Ok(bound) = names::inspector(env).stored_expression(text, table) {
        bound.walk(&mut |part| {
            if let Kind::Column(position) = part.kind
                && let Some(column) = table.columns.get(position)
                && !ids.contains(&column.id)
            {
                ids.push(column.id);
            }
        });
    }
    ids
}

/// The unique index on which a foreign key depends: the oldest that fits.
pub(super) fn referenced_index<'a>(catalog: &'a Catalog, key: &ForeignKey) -> Option<&'a Index> {
    let indexes = catalog.table(key.to)?.indexes.iter();
    indexes
        .filter(|index| index.is_unique && index.is_over(&key.to_columns))
        .min_by_key(|index| index.oid)
}

/// The letter and the keywords of a referential action.
pub(super) fn action(action: Action) -> (&'static str, &'static str) {
    match action {
        Action::NoAction => ("a", "NO ACTION"),
        Action::Restrict => ("r", "RESTRICT"),
        Action::Cascade => ("c", "CASCADE"),
        Action::SetNull => ("n", "SET NULL"),
        Action::SetDefault => ("d", "SET DEFAULT"),
    }
}

fn non_empty(ids: Vec<u32>) -> Option<Vec<u32>> {
    (!ids.is_empty()).then_some(ids)
}

fn references(env: &Env, table: &Table, key: &ForeignKey) -> String {
    let referenced = env
        .catalog
        .table(key.to)
        .map(|parent| names::column_list(env, parent, &key.to_columns));
    let mut text = format!(
        "({}) REFERENCES {}({})",
        names::column_list(env, table, &key.columns),
        names::relation_name(env, key.to).unwrap_or_default(),
        referenced.unwrap_or_default()
    );
    if key.is_match_full {
        text += " MATCH FULL";
    }
    for (event, chosen) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if chosen != Action::NoAction {
            text += &format!(" ON {event} {}", action(chosen).1);
        }
    }
    if !key.on_delete_columns.is_empty() {
        text += &format!(" ({})", names::column_list(env, table, &key.on_delete_columns));
    }
    text
}

fn definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let found = env
        .catalog
        .holders(oid_at(args, 0))
        .flat_map(of_object)
        .find(|found| found.oid == oid_at(args, 0));
    let found = found.or_else(|| {
        let (table, key) = env.catalog.derived_key(oid_at(args, 0))?;
        Some(Constraint::derived(table, key))
    });
    Ok(text_or_null(found.map(|found| {
        let text = format!(
            "{} {}",
            found.kind().1,
            found.clauses(env, is_true_at(args, 1)).trim_start()
        );
        text.trim_end().to_owned()
    })))
}
