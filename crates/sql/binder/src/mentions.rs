//! What the binder has made of the nodes of a syntax tree. It is recorded only for the deparser.
//!
//! Nodes are identified by their locations, because the binder copies parts of the tree.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use meridian_sql_ir::catalog::conversions::Conversion;
use meridian_sql_ir::catalog::{Routine, stored_name};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_parser::ast::{self, ExprKind, FromItem, JoinCondition, JoinKind, Location};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, Oid, Type};

use crate::Binder;
use crate::definitions::styles::with_default_styles;
use crate::resolve::Resolved;
use crate::scope::{Range, Scope, ScopeColumn};

/// The id of a range, and the position of a column in it.
pub(crate) type RangeColumn = (usize, usize);

type ExprKey = (u32, Discriminant<ExprKind>);

/// How many levels of each bound expression are kept. Whole copies would take quadratic memory.
const KEPT_LEVELS: usize = 20;
/// How many levels identify an operand within its parent. The others that are kept are for the
/// nodes that the binder puts between the two.
const COMPARED_LEVELS: usize = 8;

#[derive(Default)]
pub(crate) struct Mentions {
    exprs: HashMap<ExprKey, Expr>,
    /// The calls that other operators compute, so that `exprs` has only their results.
    calls: HashMap<ExprKey, Expr>,
    /// What each expression is called as an output column.
    names: HashMap<ExprKey, String>,
    references: HashMap<ExprKey, Reference>,
    /// The names of the fields for which `(value).*` stands.
    fields: HashMap<ExprKey, Vec<String>>,
    /// String literals by the address of their text. Holding the text keeps the address unique.
    untyped: HashMap<usize, Untyped>,
    pub(crate) literals: HashMap<u32, Expr>,
    /// The object and the id of the attribute that a field selection names.
    attributes: HashMap<u32, (Oid, u32)>,
    pub(crate) types: HashMap<u32, Type>,
    /// The relations and routines that are named.
    pub(crate) objects: BTreeMap<u32, Oid>,
    /// The slot of each variable that is named, and how many parts its name has.
    pub(crate) variables: HashMap<u32, (usize, usize)>,
    items: HashMap<(u32, bool), Item>,
    pub(crate) ranges: HashMap<usize, RangeInfo>,
    /// The columns that USING or NATURAL finds by their names.
    pub(crate) join_columns: BTreeSet<RangeColumn>,
    /// The ranges whose whole rows are used as values.
    pub(crate) whole_rows: BTreeSet<usize>,
    /// User-defined operators, by their locations.
    pub(crate) operators: HashMap<u32, Arc<Routine>>,
    /// What it needs without naming it: the primary keys that GROUP BY relies on, and casts.
    pub(crate) keys: BTreeSet<Oid>,
    pub(crate) conversions: BTreeSet<Conversion>,
}

/// A string literal. As the operand of BETWEEN or IN, it can be read as several types.
struct Untyped {
    text: Arc<str>,
    location: u32,
    readings: Vec<Expr>,
}

/// What a name in an expression refers to.
#[derive(Clone, Copy)]
pub(crate) enum Reference {
    Column(RangeColumn),
    Row(usize),
    System(usize),
}

pub(crate) struct RangeInfo {
    pub(crate) range: Arc<Range>,
    /// For a join, where each of its columns comes from.
    pub(crate) inputs: Option<Vec<JoinInput>>,
    /// The names in the USING clauses of the joins above it.
    pub(crate) using_names: Vec<String>,
}

#[derive(Clone, Copy)]
pub(crate) enum JoinInput {
    Column(RangeColumn),
    Merged(RangeColumn, JoinKind, RangeColumn),
}

/// An item of FROM.
#[derive(Clone, Default)]
pub(crate) struct Item {
    /// Its own range. A join has one only with USING or an alias.
    pub(crate) range: Option<usize>,
    /// The range of `USING (…) AS alias`.
    pub(crate) using_alias: Option<usize>,
    /// All ranges within it, from left to right.
    pub(crate) ranges: Vec<usize>,
    /// The columns for which `*` stands.
    pub(crate) columns: Vec<RangeColumn>,
    /// The columns that it joins by name.
    pub(crate) using: Vec<(String, RangeColumn, RangeColumn)>,
}

fn visit_level(expr: &mut Expr, level: usize, visit: &mut dyn FnMut(&mut Expr)) {
    match level {
        0 => visit(expr),
        _ => expr.for_each_child_mut(&mut |child| visit_level(child, level - 1, visit)),
    }
}

/// Takes out what lies below so many levels. It may read columns, so a column stands in for it.
fn cut(expr: &mut Expr, levels: usize) -> Vec<Expr> {
    let mut below = Vec::new();
    visit_level(expr, levels, &mut |node| {
        let placeholder = Expr::column(usize::MAX, node.ty);
        below.push(std::mem::replace(node, placeholder));
    });
    below
}

/// A copy of the levels that are kept. The expression ends up unchanged.
fn upper_levels(expr: &mut Expr) -> Expr {
    let mut below = cut(expr, KEPT_LEVELS).into_iter();
    let copy = expr.clone();
    visit_level(expr, KEPT_LEVELS, &mut |node| {
        if let Some(original) = below.next() {
            *node = original;
        }
    });
    copy
}

/// What is equal in the record of an operand and in its place within the record of its parent.
pub(crate) fn outline(recorded: &Expr) -> Expr {
    let mut outline = recorded.clone();
    cut(&mut outline, COMPARED_LEVELS);
    outline
}

fn expr_key(expr: &ast::Expr) -> ExprKey {
    (expr.location.0, discriminant(&expr.kind))
}

/// A join has no location, so it takes that of the first table on its right side.
fn item_key(item: &FromItem) -> (u32, bool) {
    let (mut first, is_join) = match item {
        FromItem::Join(join) => (&join.right, true),
        _ => (item, false),
    };
    let location = loop {
        match first {
            FromItem::Join(join) => first = &join.left,
            FromItem::Table { relation, .. } => break relation.name.location,
            FromItem::Subquery { query, .. } => break query.location,
            FromItem::Function(from) => {
                break from
                    .functions
                    .first()
                    .map_or(Location::NONE, |first| first.call.location);
            }
        }
    };
    (location.0, is_join)
}

/// The columns of a range for which `*` stands.
pub(crate) fn star_of(range: &Range) -> impl Iterator<Item = RangeColumn> {
    let shown = range
        .columns
        .iter()
        .enumerate()
        .filter(|(_, column)| !column.is_hidden);
    shown.map(|(position, _)| (range.id, position))
}

impl Mentions {
    /// The upper levels of the bound form of a node, before any implicit cast of its result.
    pub(crate) fn bound(&self, expr: &ast::Expr) -> Option<&Expr> {
        self.exprs.get(&expr_key(expr))
    }

    /// The bound form of a node that contains its operands.
    pub(crate) fn operation(&self, expr: &ast::Expr) -> Option<&Expr> {
        self.calls.get(&expr_key(expr)).or_else(|| self.bound(expr))
    }

    pub(crate) fn reference(&self, expr: &ast::Expr) -> Option<Reference> {
        self.references.get(&expr_key(expr)).copied()
    }

    pub(crate) fn output_name(&self, expr: &ast::Expr) -> Option<String> {
        self.names.get(&expr_key(expr)).cloned()
    }

    pub(crate) fn fields(&self, expr: &ast::Expr) -> Option<&Vec<String>> {
        self.fields.get(&expr_key(expr))
    }

    /// A string literal with the type that its context has given it.
    pub(crate) fn literal(&self, expr: &ast::Expr) -> Option<&Expr> {
        self.literals.get(&expr.location.0)
    }

    pub(crate) fn data_type(&self, name: &ast::QualifiedName) -> Option<Type> {
        self.types.get(&name.location.0).copied()
    }

    pub(crate) fn attribute(&self, name: &ast::Ident) -> Option<(Oid, u32)> {
        self.attributes.get(&name.location.0).copied()
    }

    pub(crate) fn item(&self, item: &FromItem) -> Option<&Item> {
        self.items.get(&item_key(item))
    }

    pub(crate) fn range(&self, id: usize) -> Option<&Range> {
        Some(&self.ranges.get(&id)?.range)
    }

    pub(crate) fn column(&self, (range, position): RangeColumn) -> Option<&ScopeColumn> {
        self.range(range)?.columns.get(position)
    }

    pub(crate) fn column_name(&self, column: RangeColumn) -> &str {
        self.column(column).map_or("", |column| &column.name)
    }

    /// Where the column of a join comes from.
    pub(crate) fn input(&self, (range, position): RangeColumn) -> Option<JoinInput> {
        self.ranges.get(&range)?.inputs.as_ref()?.get(position).copied()
    }

    /// Looks through the joins that only pass a column on.
    pub(crate) fn origin(&self, mut column: RangeColumn) -> RangeColumn {
        while let Some(JoinInput::Column(input)) = self.input(column)
            && self.range(column.0).is_some_and(|join| join.name.is_empty())
        {
            column = input;
        }
        column
    }

    fn add_range(&mut self, range: &Arc<Range>, inputs: Option<Vec<JoinInput>>) {
        self.ranges.insert(
            range.id,
            RangeInfo {
                range: range.clone(),
                inputs,
                using_names: Vec::new(),
            },
        );
    }

    fn add_item(&mut self, written: &FromItem, scope: &Scope) {
        let mut item = Item::default();
        let inputs = match written {
            FromItem::Join(join) => Some(self.join_inputs(join, &mut item)),
            _ => None,
        };
        for entry in &scope.entries {
            let id = entry.range.id;
            if !item.ranges.contains(&id) {
                self.add_range(&entry.range, inputs.clone());
                item.ranges.push(id);
                match entry.shows_columns {
                    true => item.range = Some(id),
                    false => item.using_alias = Some(id),
                }
            }
            if entry.shows_columns {
                item.columns
                    .extend(star_of(&entry.range).map(|column| self.origin(column)));
            }
        }
        self.items.insert(item_key(written), item);
    }

    /// The columns of a join: the merged ones, then the others of both sides.
    fn join_inputs(&mut self, join: &ast::Join, item: &mut Item) -> Vec<JoinInput> {
        let [left, right] =
            [&join.left, &join.right].map(|side| self.item(side).cloned().unwrap_or_default());
        let names: Vec<&str> = match &join.condition {
            JoinCondition::Cross | JoinCondition::On(_) => Vec::new(),
            JoinCondition::Natural => left
                .columns
                .iter()
                .map(|column| self.column_name(*column))
                .collect(),
            JoinCondition::Using { columns, .. } => columns.iter().map(|name| name.value.as_str()).collect(),
        };
        let find = |side: &Item, name: &str| {
            let name = stored_name(name, side.columns.iter().map(|column| self.column_name(*column)));
            side.columns
                .iter()
                .copied()
                .find(|column| self.column_name(*column) == name)
        };
        let pair = |name: &str| Some((name.to_owned(), find(&left, name)?, find(&right, name)?));
        item.using = names.into_iter().filter_map(pair).collect();
        item.ranges = [left.ranges, right.ranges].concat();
        for id in &item.ranges {
            if let Some(info) = self.ranges.get_mut(id) {
                info.using_names
                    .extend(item.using.iter().map(|(name, _, _)| name.clone()));
            }
        }
        let joined: Vec<RangeColumn> = item
            .using
            .iter()
            .flat_map(|(_, left, right)| [*left, *right])
            .collect();
        self.join_columns.extend(&joined);
        let merged = item
            .using
            .iter()
            .map(|(_, left, right)| JoinInput::Merged(*left, join.kind, *right));
        let others = left
            .columns
            .into_iter()
            .chain(right.columns)
            .filter(|column| !joined.contains(column));
        merged.chain(others.map(JoinInput::Column)).collect()
    }
}

impl Binder<'_> {
    #[inline]
    fn note(&self, note: impl FnOnce(&mut Mentions)) {
        if let Some(mentions) = &self.definitions.mentions {
            note(&mut mentions.lock());
        }
    }

    /// Records an expression, while the scope in which it was bound is still the current one.
    pub(crate) fn mention_expression(&self, written: &ast::Expr, bound: &mut Expr) {
        self.note(|mentions| {
            if written.location.0 == Location::NONE.0 {
                return;
            }
            if let (ExprKind::Literal(_), Kind::Const(Datum::Text(text))) = (&written.kind, &bound.kind) {
                mentions.untyped.insert(
                    Arc::as_ptr(text).addr(),
                    Untyped {
                        text: text.clone(),
                        location: written.location.0,
                        readings: Vec::new(),
                    },
                );
            }
            if let Some(reference) = self.reference_of(written) {
                if let Reference::Row(range) = reference {
                    mentions.whole_rows.insert(range);
                }
                mentions.references.insert(expr_key(written), reference);
            }
            if let (ExprKind::Call(_), Some(call)) = (&written.kind, self.collected_call(bound)) {
                mentions.calls.insert(expr_key(written), call);
            }
            mentions.names.extend(
                self.bound_output_name(written)
                    .map(|name| (expr_key(written), name)),
            );
            mentions.exprs.insert(expr_key(written), upper_levels(bound));
        });
    }

    /// The call of an aggregate, window or set-returning function whose result this is.
    fn collected_call(&self, result: &Expr) -> Option<Expr> {
        let Kind::Var(id) = result.kind else { return None };
        let level = &self.level;
        if let Some((_, call)) = level.aggregates.iter().find(|(known, _)| *known == id) {
            return Some(Expr::call(call.function, call.args.clone(), result.ty));
        }
        if let Some((_, call)) = level.windows.iter().find(|(known, _)| *known == id) {
            return Some(Expr::new(Kind::Row(call.args.clone()), result.ty));
        }
        Some(
            level
                .set_functions
                .iter()
                .find(|(known, _)| *known == id)?
                .1
                .clone(),
        )
    }

    fn reference_of(&self, written: &ast::Expr) -> Option<Reference> {
        let parts = match &written.kind {
            ExprKind::Star(parts) => return Some(Reference::Row(self.resolve_range(parts).ok()?.id)),
            ExprKind::Column(parts) => parts,
            _ => return None,
        };
        let (name, qualifier) = parts.split_last()?;
        let column_of = |range: &Range| {
            let name = stored_name(name, range.columns.iter().map(|column| column.name.as_str()));
            let position = range.columns.iter().position(|column| column.name == name)?;
            Some(Reference::Column((range.id, position)))
        };
        if !qualifier.is_empty() {
            let range = self.resolve_range(qualifier).ok()?;
            return column_of(&range).or(Some(Reference::System(range.id)));
        }
        match self.resolve_column(parts).ok()? {
            Resolved::Row(range) => Some(Reference::Row(range.id)),
            Resolved::System(range) => Some(Reference::System(range.id)),
            Resolved::Column(_) => {
                let entries = self.visible_levels().flat_map(|level| level.entries());
                let found = entries
                    .filter(|entry| entry.shows_columns)
                    .find_map(|entry| column_of(&entry.range));
                // Otherwise the name is that of a function with one result.
                found.or_else(|| Some(Reference::Column((self.resolve_range(parts).ok()?.id, 0))))
            }
        }
    }

    /// Records that `t.*` or `(value).*` was expanded to columns with these names.
    pub(crate) fn mention_star(&self, written: &ast::Expr, names: impl FnOnce() -> Vec<String>) {
        self.note(|mentions| {
            mentions
                .references
                .extend(self.reference_of(written).map(|row| (expr_key(written), row)));
            mentions.fields.insert(expr_key(written), names());
        });
    }

    /// Records the value of a string literal, now that its type is known.
    pub(crate) fn mention_literal(&self, text: &Arc<str>, value: &Expr) {
        self.note(|mentions| {
            let Some(literal) = mentions.untyped.get_mut(&Arc::as_ptr(text).addr()) else {
                return;
            };
            literal.readings.retain(|other| other.ty.oid != value.ty.oid);
            literal.readings.push(value.clone());
            let value = match literal.readings.len() {
                1 => value.clone(),
                _ => Expr::constant(Datum::Text(self.common_text(literal)), Oid::UNKNOWN),
            };
            mentions.literals.insert(literal.location, value);
        });
    }

    /// A text from which every type of a literal reads the value that it has read now.
    fn common_text(&self, literal: &Untyped) -> Arc<str> {
        const MOMENTS: [Oid; 3] = [Oid::TIMESTAMPTZ, Oid::TIMESTAMP, Oid::DATE];
        let is_moment = literal
            .readings
            .iter()
            .all(|value| MOMENTS.contains(&value.ty.oid));
        let fullest = MOMENTS
            .iter()
            .find_map(|oid| literal.readings.iter().find(|value| value.ty.oid == *oid));
        let Some(Expr {
            kind: Kind::Const(value),
            ty,
        }) = fullest.filter(|_| is_moment && !self.is_stored())
        else {
            return literal.text.clone();
        };
        text::to_string(value, *ty, &with_default_styles(self.context)).into()
    }

    pub(crate) fn mention_type(&self, written: &ast::TypeName, ty: Type) {
        let Location(location) = written.name.location;
        self.note(|mentions| {
            mentions
                .types
                .extend((location != Location::NONE.0).then_some((location, ty)))
        });
    }

    /// Records that a field of a value of this type is selected.
    pub(crate) fn mention_field(&self, name: &ast::Ident, of: Oid) {
        self.note(|mentions| {
            let mut attributes = self.catalog.attributes(of).into_iter().flatten();
            let id = attributes
                .find(|found| found.name == name.value)
                .map(|found| found.id);
            let attribute = of.defining_object().zip(id);
            mentions
                .attributes
                .extend(attribute.map(|found| (name.location.0, found)));
        });
    }

    pub(crate) fn mention_object(&self, Location(location): Location, oid: Oid) {
        self.note(|mentions| mentions.objects.extend([(location, oid)]));
    }

    pub(crate) fn mention_operator(&self, Location(location): Location, operator: &Arc<Routine>) {
        self.note(|mentions| mentions.operators.extend([(location, operator.clone())]));
    }

    pub(crate) fn mention_variable(&self, Location(location): Location, slot: usize, parts: usize) {
        self.note(|mentions| mentions.variables.extend([(location, (slot, parts))]));
    }

    /// Records an item of FROM with the names that it introduces.
    pub(crate) fn mention_from_item(&self, written: &FromItem, scope: &Scope) {
        self.note(|mentions| mentions.add_item(written, scope));
    }

    /// Records the table whose row an expression outside of a query sees.
    pub(crate) fn mention_table_row(&self) {
        self.note(|mentions| {
            self.level
                .scope
                .ranges()
                .for_each(|range| mentions.add_range(range, None))
        });
    }

    /// Records that a value is converted, with or without a user's cast.
    #[inline]
    pub(crate) fn mention_conversion(&self, from: Oid, to: Oid, context: CastContext) {
        self.note(|mentions| {
            mentions
                .conversions
                .extend(Conversion::of(self.catalog, from, to, context))
        });
    }

    /// Records a cast, or the index of a primary key that GROUP BY relies on.
    pub(crate) fn mention_key(&self, index: Oid) {
        self.note(|mentions| mentions.keys.extend([index]));
    }
}
