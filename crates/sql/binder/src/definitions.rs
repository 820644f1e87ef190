//! Stored definitions: the queries of views and the expressions of tables.
//!
//! A definition is resolved once, in the session that creates it. What is stored is SQL that leaves
//! nothing to later sessions:
//!
//! ```text
//! SELECT * FROM a NATURAL JOIN b WHERE at > '1/2/2025'
//! /*2*/SELECT a.id, b.at FROM public.a JOIN public.b USING (id)
//!      WHERE b.at > '2025-01-02 06:00:00+00'
//! ```
//!
//! When names change, it is bound with the catalog before the change and printed with the one
//! after it. Its dependencies are the objects that printing it names, so they cannot go stale.
//!
//! A definition of version 1 has no mark. It is read with the grammar of its time, and without the
//! checks that came later. It stays at that version until it is replaced.

mod bodies;
pub(crate) mod styles;

use std::borrow::Cow;
use std::collections::BTreeMap;

use meridian_sql_functions::extensions;
use meridian_sql_ir::catalog::conversions::Conversion;
use meridian_sql_ir::catalog::{
    Catalog, DEFINITION_MARK, PG_CATALOG, PUBLIC, Routine, Table, View, is_legacy_definition,
};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{Query, QueryColumn};
use meridian_sql_ir::store::Transaction;
use meridian_sql_parser::{Options, ast, legacy, parse_expression, parse_query};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult, Type};
use meridian_types::ClusterVersion;
use parking_lot::Mutex;

use crate::deparse::{Deparser, Names, Style};
use crate::mentions::Mentions;
use crate::{Binder, Clause};

/// Where the SQL comes from that is being bound.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Source {
    #[default]
    Statement,
    Stored,
    Legacy,
}

/// The part of the binder that concerns definitions.
#[derive(Default)]
pub(crate) struct State {
    source: Source,
    ranges: usize,
    /// The version of the cluster, all of whose nodes have to bind what is defined.
    cluster_version: Option<ClusterVersion>,
    /// Present while a definition is resolved.
    pub(crate) mentions: Option<Box<Mutex<Mentions>>>,
    /// While a view is defined: the columns of the views that have been expanded for it.
    pub(crate) view_columns: Option<BTreeMap<Oid, Vec<QueryColumn>>>,
}

impl State {
    /// The id for a new range.
    pub(crate) fn new_range(&mut self) -> usize {
        self.ranges += 1;
        self.ranges
    }
}

enum Tree {
    Query(Box<ast::Query>),
    /// With the type of its value.
    Expr(ast::Expr, Oid),
    /// WHEN of a trigger.
    Condition(ast::Expr),
    /// RETURN in the body of a routine.
    Return(ast::Expr),
    /// INSERT, UPDATE or DELETE there. Only the names of objects in its text are printed again.
    Change,
    /// The condition of a policy, with the range of its table.
    Policy(ast::Expr, usize),
}

/// A query or an expression, with what its names and literals mean.
pub struct Definition<'a> {
    tree: Tree,
    mentions: Mentions,
    names: Names<'a>,
    is_legacy: bool,
    /// The text of its tree, if that may be a change or have one in WITH.
    original: String,
    /// The routine whose body it belongs to.
    routine: Option<&'a Routine>,
}

impl Definition<'_> {
    /// The text to store.
    pub fn stored(&self) -> String {
        self.marked(self.deparser(self.names))
    }

    /// The text to store in a later catalog, where objects may have other names, and tables and
    /// composite types other columns. `fields`: the old and new names of the fields that
    /// `(row).field` selects.
    pub fn renamed(&self, catalog: &Catalog, fields: &[(&str, &str)]) -> String {
        let mut deparser = self.deparser(Names {
            catalog,
            ..self.names
        });
        deparser.renames_columns = true;
        deparser.renamed_fields = fields;
        deparser.reshapes_from = Some(self.names.catalog);
        self.marked(deparser)
    }

    /// A text in the stored form whose literals name their types, and whose casts are all explicit.
    pub fn with_types(&self) -> String {
        let context = Context::default();
        self.marked(self.deparser(Names {
            context: &context,
            style: Style::Parenthesized,
            ..self.names
        }))
    }

    /// The text that PostgreSQL shows to a session with this search path. `columns`: those of the
    /// view.
    pub fn shown(&self, search_path: &[Oid], is_pretty: bool, columns: &[String]) -> String {
        let style = if is_pretty {
            Style::Pretty
        } else {
            Style::Parenthesized
        };
        self.print(
            &mut self.deparser(Names {
                search_path,
                style,
                ..self.names
            }),
            columns,
        )
    }

    /// The relations, types and primary keys that it needs, each with 0, and the columns that it
    /// needs, by relation and id.
    pub fn dependencies(&self) -> Vec<(Oid, u32)> {
        let mut deparser = self.deparser(self.names);
        self.print(&mut deparser, &[]);
        deparser
            .dependencies
            .extend(self.mentions.keys.iter().map(|key| (*key, 0)));
        deparser.dependencies.into_iter().collect()
    }

    /// The conversions that it makes.
    pub fn conversions(&self) -> impl Iterator<Item = Conversion> {
        self.mentions.conversions.iter().copied()
    }

    /// Whether it uses the whole row of a relation as a value.
    pub fn uses_whole_row(&self) -> bool {
        self.mentions
            .whole_rows
            .iter()
            .filter_map(|id| self.mentions.range(*id))
            .any(|range| range.relation.is_some())
    }

    /// The system columns that it uses.
    pub fn system_columns(&self) -> Vec<String> {
        let mut deparser = self.deparser(self.names);
        self.print(&mut deparser, &[]);
        deparser.system_columns
    }

    fn deparser<'d>(&'d self, names: Names<'d>) -> Deparser<'d> {
        let mut deparser = Deparser::new(&self.mentions, names, self.is_legacy);
        deparser.original = &self.original;
        deparser.routine = self.routine;
        deparser
    }

    fn marked(&self, mut deparser: Deparser<'_>) -> String {
        let mark = if self.is_legacy { "" } else { DEFINITION_MARK };
        format!("{mark}{}", self.print(&mut deparser, &[]).trim_start())
    }

    fn print(&self, deparser: &mut Deparser<'_>, columns: &[String]) -> String {
        match &self.tree {
            Tree::Query(query) => deparser.view(query, columns),
            Tree::Expr(expr, ty) => deparser.table_expression(expr, *ty),
            Tree::Condition(expr) => {
                deparser.keep_range_names();
                deparser.table_expression(expr, Oid::BOOL)
            }
            Tree::Return(expr) => deparser.returned(expr),
            Tree::Change => deparser.with_present_names(0..self.original.len()),
            Tree::Policy(condition, range) => deparser.policy(condition, *range),
        }
    }
}

/// The syntax tree of a stored expression.
pub fn parse_stored(text: &str) -> SqlResult<ast::Expr> {
    match is_legacy_definition(text) {
        true => legacy::expression(text),
        false => parse_expression(text),
    }
}

/// How the statements of routines are read: with the default settings, but with escapes that mean
/// what they do in the encoding of the database.
pub fn body_options(context: &Context) -> Options {
    Options {
        is_sql_ascii: context.client_encoding.is_unconverted(),
        ..Options::default()
    }
}

impl<'a> Binder<'a> {
    /// The same binder for definitions that every node of this transaction's cluster has to bind.
    pub fn for_cluster_of(mut self, txn: &dyn Transaction) -> Self {
        self.definitions.cluster_version = txn.validation().map(|cluster| cluster.cluster_version());
        self
    }

    /// Whether a new definition is bound for a cluster in which some node may lack a feature.
    pub(crate) fn defines_without(&self, feature: Feature) -> bool {
        let State {
            cluster_version,
            mentions,
            ..
        } = &self.definitions;
        cluster_version.is_some_and(|version| version < feature.version())
            && mentions.is_some()
            && !self.is_stored()
    }

    /// Refuses a value in a new definition if some node may not know its type.
    pub(crate) fn require_known_type(&self, ty: Oid) -> SqlResult<()> {
        if self.defines_without(Feature::FurtherTypes)
            && matches!(ty.element().unwrap_or(ty), Oid::XML | Oid::MACADDR8)
        {
            let what = format!("the type {} in a definition", self.type_name(ty));
            return Err(Feature::FurtherTypes.refusal(&what));
        }
        Ok(())
    }

    /// Refuses a call in a new definition if some node may not know its function.
    pub(crate) fn require_known_function(&self, function: &Descriptor) -> SqlResult<()> {
        if !self.defines_without(Feature::FurtherTypes) {
            return Ok(());
        }
        let name = function.name;
        if name.starts_with("xml") || matches!(extensions::of_function(name), Some(("fuzzystrmatch", _))) {
            return Err(Feature::FurtherTypes.refusal(&format!("the function {name} in a definition")));
        }
        function
            .args
            .iter()
            .try_for_each(|ty| self.require_known_type(*ty))
    }

    /// Whether a definition is bound that was stored before the binder had all its checks.
    pub(crate) fn is_lenient(&self) -> bool {
        self.definitions.source == Source::Legacy
    }

    /// Whether a stored definition is bound, whose meaning no setting may change.
    pub(crate) fn is_stored(&self) -> bool {
        self.definitions.source != Source::Statement
    }

    /// The settings with which literals are read.
    pub(crate) fn input_context(&self) -> Cow<'a, Context> {
        let context: &'a Context = self.context;
        match self.is_stored() {
            true => styles::with_default_styles(context),
            false => Cow::Borrowed(context),
        }
    }

    /// Runs `work`, which binds the stored `text`. Its locations mean nothing in the statement.
    fn in_stored<T>(
        &mut self,
        text: &str,
        search_path: Cow<'a, [Oid]>,
        work: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let source = if is_legacy_definition(text) {
            Source::Legacy
        } else {
            Source::Stored
        };
        let source = std::mem::replace(&mut self.definitions.source, source);
        let search_path = std::mem::replace(&mut self.search_path, search_path);
        let statement = std::mem::take(&mut self.text);
        let mentions = self.definitions.mentions.take();
        let variables = self.variables.take();
        let result = work(self);
        self.variables = variables;
        self.definitions.mentions = mentions;
        self.text = statement;
        self.search_path = search_path;
        self.definitions.source = source;
        result.map_err(|mut error: SqlError| {
            error.position = None;
            error
        })
    }

    /// Lets `work` bind the query of a view.
    pub(crate) fn with_view_query<T>(
        &mut self,
        view: &View,
        work: impl FnOnce(&mut Self, &ast::Query) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let search_path = match is_legacy_definition(&view.query) {
            true if view.search_path.is_empty() => self.search_path.clone(),
            true => Cow::Owned(view.search_path.clone()),
            // Built-in types are stored without their schema, so no other may be searched first.
            false => [PG_CATALOG].iter().chain(&view.search_path).copied().collect(),
        };
        self.in_stored(&view.query, search_path, |binder| {
            let query = match binder.is_lenient() {
                true => legacy::query(&view.query)?,
                false => parse_query(&view.query)?,
            };
            work(binder, &query)
        })
    }

    /// Lets `work` bind a stored expression. Its names were resolved when it was created.
    pub(crate) fn with_stored_expression<T>(
        &mut self,
        text: &str,
        table: Option<&Table>,
        work: impl FnOnce(&mut Self, &ast::Expr) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let mut search_path = Cow::Borrowed(&[PUBLIC][..]);
        if is_legacy_definition(text) {
            // Generated columns of version 1 name their types as the statement did.
            let own = table.map(|table| table.schema);
            search_path = self
                .search_path
                .iter()
                .copied()
                .chain(own)
                .chain([PUBLIC])
                .collect();
        }
        let owner = table.map(|table| table.owner.clone());
        self.isolated(owner, |binder| {
            binder.in_stored(text, search_path, |binder| work(binder, &parse_stored(text)?))
        })
    }

    fn define<T>(
        &mut self,
        bind: impl FnOnce(&mut Self) -> SqlResult<(Tree, T)>,
    ) -> SqlResult<(Definition<'a>, T)> {
        self.definitions.mentions = Some(Box::default());
        let bound = bind(self);
        let mentions = self.definitions.mentions.take().unwrap_or_default();
        if !self.params.is_empty() {
            return Err(SqlError::undefined_parameter(self.params.len()));
        }
        let mentions = mentions.into_inner();
        let (tree, bound) = bound?;
        let names = Names {
            builtins: self.builtins,
            catalog: self.catalog,
            context: self.context,
            search_path: &[],
            style: Style::Stored,
        };
        Ok((
            Definition {
                tree,
                mentions,
                names,
                is_legacy: self.is_lenient(),
                original: String::new(),
                routine: None,
            },
            bound,
        ))
    }

    /// Binds the query for a view.
    /// The plan serves to describe the columns, and cannot be run.
    pub fn define_query(&mut self, query: &ast::Query) -> SqlResult<(Definition<'a>, Query)> {
        self.definitions.view_columns = Some(BTreeMap::new());
        let defined = self.define(|binder| Ok((Tree::Query(Box::new(query.clone())), binder.query(query)?)));
        self.definitions.view_columns = None;
        defined
    }

    /// Binds an expression over the row of a table, or over nothing. If it is a literal without a
    /// type, it gets `ty`. `clause`: what errors call such expressions.
    pub fn define_expression(
        &mut self,
        expr: &ast::Expr,
        table: Option<&Table>,
        ty: Option<Type>,
        clause: &'static str,
    ) -> SqlResult<(Definition<'a>, Expr)> {
        let clause = Clause::Standalone(clause);
        self.define(|binder| {
            binder.with_table_row(table, clause, |binder| {
                binder.mention_table_row();
                let is_composite = ty.is_some_and(|ty| ty.oid.is_composite());
                let value = if is_composite {
                    binder.unsettled(expr)
                } else {
                    binder.expr(expr)
                }?;
                // A length is checked when a row gets the value, but the fields of an interval
                // decide how its text is read.
                let ty = ty.map(|ty| {
                    if ty.oid == Oid::INTERVAL {
                        ty
                    } else {
                        ty.oid.into()
                    }
                });
                let value = match ty
                    .filter(|_| value.ty.oid == Oid::UNKNOWN || is_composite && value.ty.oid == Oid::RECORD)
                {
                    Some(ty) => binder.coerce(value, ty, CastContext::Assignment),
                    None => binder.settled(value),
                }?;
                if let Some(ty) = ty {
                    binder.mention_cast(value.ty.oid, binder.base_of(ty.oid), CastContext::Assignment);
                }
                Ok((Tree::Expr(expr.clone(), value.ty.oid), value))
            })
        })
    }

    /// Binds WHEN of a trigger, over the old row followed by the new one.
    pub fn define_condition(&mut self, expr: &ast::Expr, table: &Table) -> SqlResult<(Definition<'a>, Expr)> {
        self.define(|binder| {
            Ok((
                Tree::Condition(expr.clone()),
                binder.trigger_condition(expr, table)?,
            ))
        })
    }

    /// Binds such a condition that is stored.
    pub fn condition_definition(&mut self, text: &str, table: &Table) -> SqlResult<Definition<'a>> {
        let bound = self.with_stored_expression(text, Some(table), |binder, expr| {
            binder.define_condition(expr, table)
        });
        bound.map(|(definition, _)| definition)
    }

    /// Binds the condition for a policy of a table.
    pub fn define_policy(&mut self, condition: &ast::Expr, table: &Table) -> SqlResult<Definition<'a>> {
        let defined = self.define(|binder| {
            binder.in_level(|binder| {
                let (_, row) = binder.table_row(table);
                binder.policy_over(row, condition)?;
                let range = binder.level.ranges.first().map_or(0, |range| range.id);
                Ok((Tree::Policy(condition.clone(), range), ()))
            })
        });
        defined.map(|(definition, ())| definition)
    }

    /// Binds the stored condition of a policy.
    pub fn policy_definition(&mut self, text: &str, table: &Table) -> SqlResult<Definition<'a>> {
        self.with_stored_expression(text, Some(table), |binder, condition| {
            binder.define_policy(condition, table)
        })
    }

    /// Binds the stored query of a view.
    pub fn view_definition(&mut self, view: &View) -> SqlResult<(Definition<'a>, Query)> {
        let (mut definition, query) = self.with_view_query(view, Self::define_query)?;
        if definition.is_legacy {
            definition.original = legacy::translate(&view.query)?;
        }
        Ok((definition, query))
    }

    /// Binds a stored expression, as [`Self::define_expression`] does.
    pub fn expression_definition(
        &mut self,
        text: &str,
        table: Option<&Table>,
        ty: Option<Type>,
    ) -> SqlResult<(Definition<'a>, Expr)> {
        self.with_stored_expression(text, table, |binder, expr| {
            binder.define_expression(expr, table, ty, "stored expressions")
        })
    }
}
