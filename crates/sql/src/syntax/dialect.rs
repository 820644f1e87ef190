//! Refuses the clauses of other SQL dialects.
//!
//! The parser accepts many of them whatever dialect it is given, and the binder reads only those of
//! PostgreSQL. A clause that nothing reads would be ignored: `DELETE … LIMIT 1` would delete all
//! rows. So the nodes are taken apart without `..` here, and a field that a new version of the
//! parser adds does not compile until it is judged. Fields bound to `_` are the binder's.

use std::ops::ControlFlow;

use sqlparser::ast::{
    self, BeginTransactionKind, CastKind, CeilFloorKind, CopyLegacyOption, CopySource, DateTimeField,
    DescribeAlias, Expr, ExtractSyntax, FromTable, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, GroupByExpr, JoinConstraint, JoinOperator, LimitClause, OnInsert, OrderByKind, Query,
    Select, SelectFlavor, SelectItem, SetExpr, SetOperator, SetQuantifier, Statement, TableAlias,
    TableFactor, TableObject, TableWithJoins, UpdateTableFromKind, Visit, Visitor,
};

use meridian_sql_binder::{ident, object_name};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// Fails if a statement has a clause that PostgreSQL does not have.
pub(super) fn check(statement: &Statement) -> SqlResult<()> {
    match statement.visit(&mut Checker::default()) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

/// Whether a query of WITH RECURSIVE reads its own rows.
pub(crate) fn is_self_referencing(cte: &ast::Cte) -> bool {
    let own = (None, ident(&cte.alias.name));
    let found = ast::visit_relations(&cte.query, |name| match object_name(name) == own {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    });
    found.is_break()
}

#[derive(Default)]
struct Checker {
    /// The queries that change rows, and stand where that is allowed. Only compared.
    changes: Vec<*const Query>,
}

impl Checker {
    fn allow_change(&mut self, query: &Query) {
        if is_change(&query.body) {
            self.changes.push(query);
        }
    }
}

fn flow(result: SqlResult<()>) -> ControlFlow<SqlError> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

impl Visitor for Checker {
    type Break = SqlError;

    fn pre_visit_statement(&mut self, found: &Statement) -> ControlFlow<SqlError> {
        if let Statement::Query(query)
        | Statement::Copy {
            source: CopySource::Query(query),
            ..
        } = found
        {
            self.allow_change(query);
        }
        flow(statement(found))
    }

    fn pre_visit_query(&mut self, found: &Query) -> ControlFlow<SqlError> {
        for cte in found.with.iter().flat_map(|with| &with.cte_tables) {
            self.allow_change(&cte.query);
        }
        if is_change(&found.body) && !self.changes.contains(&std::ptr::from_ref(found)) {
            return ControlFlow::Break(nested_change());
        }
        flow(query(found))
    }

    fn pre_visit_select(&mut self, found: &Select) -> ControlFlow<SqlError> {
        flow(select(found))
    }

    fn pre_visit_table_factor(&mut self, found: &TableFactor) -> ControlFlow<SqlError> {
        flow(factor(found))
    }

    fn pre_visit_order_by_expr(&mut self, found: &ast::OrderByExpr) -> ControlFlow<SqlError> {
        let ast::OrderByExpr {
            expr: _,
            options: _,
            with_fill,
        } = found;
        flow(refuse(&[(with_fill.is_some(), "WITH FILL")]))
    }

    fn pre_visit_expr(&mut self, found: &Expr) -> ControlFlow<SqlError> {
        flow(expression(found))
    }
}

fn near(word: &str) -> SqlError {
    SqlError::new(state::SYNTAX_ERROR, format!("syntax error at or near \"{word}\""))
}

/// Fails for the first clause that is present.
fn refuse(clauses: &[(bool, &str)]) -> SqlResult<()> {
    match clauses.iter().find(|(is_present, _)| *is_present) {
        Some((_, word)) => Err(near(word)),
        None => Ok(()),
    }
}

/// The same for clauses with which a statement would change only some of its rows.
fn refuse_limits(clauses: &[(bool, &str)]) -> SqlResult<()> {
    refuse(clauses).map_err(|error| {
        error.hint("Choose the rows in a subquery: WHERE id IN (SELECT id FROM … ORDER BY … LIMIT …).")
    })
}

fn nested_change() -> SqlError {
    SqlError::new(state::SYNTAX_ERROR, "syntax error: a subquery cannot change rows")
        .hint("Put INSERT, UPDATE or DELETE into a WITH query.")
}

fn is_change(body: &SetExpr) -> bool {
    matches!(
        body,
        SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_)
    )
}

fn statement(found: &Statement) -> SqlResult<()> {
    match found {
        Statement::Insert(found) => insert(found),
        Statement::Update(found) => update(found),
        Statement::Delete(found) => delete(found),
        Statement::Truncate(ast::Truncate {
            table_names: _,
            partitions,
            table: _,
            if_exists,
            identity: _,
            cascade: _,
            on_cluster,
        }) => refuse(&[
            (*if_exists, "EXISTS"),
            (partitions.is_some(), "PARTITION"),
            (on_cluster.is_some(), "ON"),
        ]),
        Statement::Drop {
            object_type: _,
            if_exists: _,
            names: _,
            cascade: _,
            restrict: _,
            purge,
            temporary,
            table,
        } => refuse(&[
            (*temporary, "TEMPORARY"),
            (*purge, "PURGE"),
            (table.is_some(), "ON"),
        ]),
        Statement::Copy {
            source: _,
            to: _,
            target: _,
            options: _,
            legacy_options,
            payload,
        } => {
            refuse(&[(payload.is_some(), ";")])?;
            legacy_options.iter().try_for_each(copy_option)
        }
        Statement::Explain {
            describe_alias,
            analyze: _,
            verbose: _,
            query_plan,
            estimate,
            statement: _,
            format,
            options: _,
        } => refuse(&[
            (*describe_alias != DescribeAlias::Explain, "DESCRIBE"),
            (*query_plan, "QUERY"),
            (*estimate, "ESTIMATE"),
            (format.is_some(), "FORMAT"),
        ]),
        Statement::Execute {
            name: _,
            parameters,
            has_parentheses,
            immediate,
            into,
            using,
            output,
            default,
        } => refuse(&[
            (*immediate, "IMMEDIATE"),
            (!parameters.is_empty() && !has_parentheses, "EXECUTE"),
            (!into.is_empty(), "INTO"),
            (!using.is_empty(), "USING"),
            (*output, "OUTPUT"),
            (*default, "DEFAULT"),
        ]),
        Statement::StartTransaction {
            modes: _,
            begin: _,
            transaction,
            modifier,
            statements,
            exception,
            has_end_keyword,
        } => refuse(&[
            (*transaction == Some(BeginTransactionKind::Tran), "TRAN"),
            (modifier.is_some(), "BEGIN"),
            (
                !statements.is_empty() || exception.is_some() || *has_end_keyword,
                "BEGIN",
            ),
        ]),
        Statement::Commit {
            chain: _,
            end: _,
            modifier,
        } => refuse(&[(modifier.is_some(), "END")]),
        Statement::Rollback { chain, savepoint } => refuse(&[(*chain && savepoint.is_some(), "TO")]),
        _ => Ok(()),
    }
}

fn copy_option(option: &CopyLegacyOption) -> SqlResult<()> {
    match option {
        CopyLegacyOption::Binary
        | CopyLegacyOption::Csv(_)
        | CopyLegacyOption::Delimiter(_)
        | CopyLegacyOption::Header
        | CopyLegacyOption::Null(_) => Ok(()),
        other => Err(near(&other.to_string())),
    }
}

fn insert(insert: &ast::Insert) -> SqlResult<()> {
    let ast::Insert {
        insert_token: _,
        optimizer_hints: _,
        or,
        ignore,
        into,
        table,
        table_alias: _,
        columns: _,
        by_name,
        overwrite,
        source: _,
        assignments,
        partitioned,
        after_columns,
        overriding: _,
        has_table_keyword,
        on,
        returning,
        output,
        replace_into,
        priority,
        insert_alias,
        settings,
        format_clause,
        multi_table_insert_type,
        multi_table_into_clauses,
        multi_table_when_clauses,
        multi_table_else_clause,
    } = insert;
    let has_several_tables = multi_table_insert_type.is_some()
        || !multi_table_into_clauses.is_empty()
        || !multi_table_when_clauses.is_empty()
        || multi_table_else_clause.is_some();
    refuse(&[
        (or.is_some(), "OR"),
        (*ignore, "IGNORE"),
        (*replace_into, "REPLACE"),
        (*overwrite, "OVERWRITE"),
        (matches!(on, Some(OnInsert::DuplicateKeyUpdate(_))), "DUPLICATE"),
    ])
    .map_err(|error| error.hint("ON CONFLICT says what happens to rows that exist."))?;
    refuse(&[
        (has_several_tables, "ALL"),
        (!into || priority.is_some(), "INSERT"),
        (*has_table_keyword, "TABLE"),
        (!matches!(table, TableObject::TableName(_)), "("),
        (*by_name, "BY"),
        (!assignments.is_empty(), "SET"),
        (partitioned.is_some() || !after_columns.is_empty(), "PARTITION"),
        (output.is_some(), "OUTPUT"),
        (insert_alias.is_some(), "AS"),
        (settings.is_some(), "SETTINGS"),
        (format_clause.is_some(), "FORMAT"),
    ])?;
    returning.iter().flatten().try_for_each(item)
}

fn update(update: &ast::Update) -> SqlResult<()> {
    let ast::Update {
        update_token: _,
        optimizer_hints: _,
        table,
        on_cluster,
        assignments: _,
        from,
        selection: _,
        returning,
        output,
        or,
        order_by,
        limit,
        settings,
    } = update;
    refuse_limits(&[(!order_by.is_empty(), "ORDER"), (limit.is_some(), "LIMIT")])?;
    refuse(&[
        (or.is_some(), "OR"),
        (on_cluster.is_some(), "ON"),
        (output.is_some(), "OUTPUT"),
        (settings.is_some(), "SETTINGS"),
    ])?;
    target(table)?;
    match from {
        Some(UpdateTableFromKind::BeforeSet(_)) => return Err(near("FROM")),
        Some(UpdateTableFromKind::AfterSet(tables)) => tables.iter().try_for_each(joins)?,
        None => {}
    }
    returning.iter().flatten().try_for_each(item)
}

fn delete(delete: &ast::Delete) -> SqlResult<()> {
    let ast::Delete {
        delete_token: _,
        optimizer_hints: _,
        tables,
        from,
        on_cluster,
        using,
        selection: _,
        returning,
        output,
        order_by,
        limit,
        settings,
    } = delete;
    refuse_limits(&[(!order_by.is_empty(), "ORDER"), (limit.is_some(), "LIMIT")])?;
    refuse(&[
        (!tables.is_empty(), "FROM"),
        (on_cluster.is_some(), "ON"),
        (output.is_some(), "OUTPUT"),
        (settings.is_some(), "SETTINGS"),
    ])?;
    match from {
        FromTable::WithFromKeyword(tables) => tables.iter().try_for_each(target)?,
        FromTable::WithoutKeyword(_) => return Err(near("DELETE")),
    }
    using.iter().flatten().try_for_each(joins)?;
    returning.iter().flatten().try_for_each(item)
}

/// The table that UPDATE or DELETE changes: a name, and perhaps an alias.
fn target(TableWithJoins { relation, joins }: &TableWithJoins) -> SqlResult<()> {
    refuse(&[(!joins.is_empty(), "JOIN")])
        .map_err(|error| error.hint("Name other tables in FROM of UPDATE, or in USING of DELETE."))?;
    match relation {
        TableFactor::Table { alias, sample, .. } => refuse(&[
            (sample.is_some(), "TABLESAMPLE"),
            (alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()), "("),
        ]),
        _ => Err(near("(")),
    }
}

fn query(query: &Query) -> SqlResult<()> {
    let Query {
        with,
        body,
        order_by,
        limit_clause,
        fetch,
        locks,
        for_clause,
        settings,
        format_clause,
        pipe_operators,
    } = query;
    refuse(&[
        (for_clause.is_some(), "FOR"),
        (settings.is_some(), "SETTINGS"),
        (format_clause.is_some(), "FORMAT"),
        (!pipe_operators.is_empty(), "|>"),
    ])?;
    if is_change(body) {
        refuse_limits(&[
            (order_by.is_some(), "ORDER"),
            (limit_clause.is_some(), "LIMIT"),
            (fetch.is_some(), "FETCH"),
            (!locks.is_empty(), "FOR"),
        ])?;
    }
    if let Some(ast::With {
        with_token: _,
        recursive,
        cte_tables,
    }) = with
    {
        cte_tables.iter().try_for_each(|found| cte(found, *recursive))?;
    }
    if let Some(ast::OrderBy { kind, interpolate }) = order_by {
        refuse(&[
            (matches!(kind, OrderByKind::All(_)), "ALL"),
            (interpolate.is_some(), "INTERPOLATE"),
        ])?;
    }
    if let Some(LimitClause::LimitOffset {
        limit,
        offset: _,
        limit_by,
    }) = limit_clause
    {
        refuse(&[
            (!limit_by.is_empty(), "BY"),
            (limit.is_some() && fetch.is_some(), "FETCH"),
        ])?;
    }
    if let Some(ast::Fetch {
        with_ties,
        percent,
        quantity: _,
    }) = fetch
    {
        refuse(&[(*percent, "PERCENT")])?;
        if *with_ties && order_by.is_none() && !matches!(**body, SetExpr::Query(_)) {
            let what = "WITH TIES cannot be specified without ORDER BY clause";
            return Err(SqlError::new(state::SYNTAX_ERROR, what));
        }
    }
    operands(body)
}

fn cte(cte: &ast::Cte, is_recursive: bool) -> SqlResult<()> {
    let ast::Cte {
        alias: name,
        query,
        from,
        materialized: _,
        closing_paren_token: _,
    } = cte;
    let has_types = name.columns.iter().any(|column| column.data_type.is_some());
    refuse(&[(from.is_some(), "FROM"), (has_types, "(")])?;
    alias(Some(name))?;
    let clauses = [
        (query.order_by.is_some(), "ORDER BY"),
        (
            query.limit_clause.is_some() || query.fetch.is_some(),
            "LIMIT or OFFSET",
        ),
        (!query.locks.is_empty(), "FOR UPDATE/SHARE"),
    ];
    match clauses.iter().find(|(is_present, _)| *is_present) {
        Some((_, clause)) if is_recursive && is_self_referencing(cte) => {
            let what = format!("{clause} in a recursive query is not implemented");
            Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what)
                .hint("Move it to the query that reads its rows."))
        }
        _ => Ok(()),
    }
}

/// The body of a query. Chains of set operations are long, so this does not call itself.
fn operands(body: &SetExpr) -> SqlResult<()> {
    let mut rest = Vec::new();
    let mut next = Some(body);
    while let Some(found) = next {
        match found {
            SetExpr::SetOperation {
                left,
                op,
                set_quantifier,
                right,
            } => {
                let is_known = matches!(
                    set_quantifier,
                    SetQuantifier::All | SetQuantifier::Distinct | SetQuantifier::None
                );
                refuse(&[(*op == SetOperator::Minus, "MINUS"), (!is_known, "BY")])?;
                if is_change(left) || is_change(right) {
                    return Err(nested_change());
                }
                rest.extend([&**left, &**right]);
            }
            SetExpr::Values(ast::Values {
                explicit_row,
                value_keyword,
                rows: _,
            }) => {
                refuse(&[(*explicit_row, "ROW"), (*value_keyword, "VALUE")])?;
            }
            _ => {}
        }
        next = rest.pop();
    }
    Ok(())
}

fn select(select: &Select) -> SqlResult<()> {
    let Select {
        select_token: _,
        optimizer_hints: _,
        distinct: _,
        select_modifiers,
        top,
        top_before_distinct: _,
        projection,
        exclude,
        into: _,
        from,
        lateral_views,
        prewhere,
        selection: _,
        connect_by,
        group_by,
        cluster_by,
        distribute_by,
        sort_by,
        having: _,
        named_window: _,
        qualify,
        window_before_qualify: _,
        value_table_mode,
        flavor,
    } = select;
    let (is_all, modifiers) = match group_by {
        GroupByExpr::All(modifiers) => (true, modifiers),
        GroupByExpr::Expressions(_, modifiers) => (false, modifiers),
    };
    refuse(&[
        (*flavor != SelectFlavor::Standard, "FROM"),
        (select_modifiers.is_some(), "SELECT"),
        (top.is_some(), "TOP"),
        (value_table_mode.is_some(), "AS"),
        (exclude.is_some(), "EXCLUDE"),
        (!lateral_views.is_empty(), "LATERAL"),
        (prewhere.is_some(), "PREWHERE"),
        (!connect_by.is_empty(), "CONNECT"),
        (is_all, "ALL"),
        (!modifiers.is_empty(), "WITH"),
        (!cluster_by.is_empty(), "CLUSTER"),
        (!distribute_by.is_empty(), "DISTRIBUTE"),
        (!sort_by.is_empty(), "SORT"),
        (qualify.is_some(), "QUALIFY"),
    ])?;
    projection.iter().try_for_each(item)?;
    from.iter().try_for_each(joins)
}

fn item(item: &SelectItem) -> SqlResult<()> {
    let (options, may_have_alias) = match item {
        SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { expr: _, alias: _ } => return Ok(()),
        SelectItem::ExprWithAliases { expr: _, aliases: _ } => return Err(near("(")),
        SelectItem::QualifiedWildcard(_, options) => (options, true),
        SelectItem::Wildcard(options) => (options, false),
    };
    let ast::WildcardAdditionalOptions {
        wildcard_token: _,
        opt_ilike,
        opt_exclude,
        opt_except,
        opt_replace,
        opt_rename,
        opt_alias,
    } = options;
    refuse(&[
        (opt_ilike.is_some(), "ILIKE"),
        (opt_exclude.is_some(), "EXCLUDE"),
        (opt_except.is_some(), "EXCEPT"),
        (opt_replace.is_some(), "REPLACE"),
        (opt_rename.is_some(), "RENAME"),
        (opt_alias.is_some() && !may_have_alias, "AS"),
    ])
}

fn joins(TableWithJoins { relation: _, joins }: &TableWithJoins) -> SqlResult<()> {
    joins.iter().try_for_each(
        |ast::Join {
             relation: _,
             global,
             join_operator,
         }| {
            refuse(&[(*global, "GLOBAL")])?;
            match join_operator {
                JoinOperator::CrossJoin(on) => refuse(&[(*on != JoinConstraint::None, "ON")]),
                JoinOperator::Join(on)
                | JoinOperator::Inner(on)
                | JoinOperator::Left(on)
                | JoinOperator::LeftOuter(on)
                | JoinOperator::Right(on)
                | JoinOperator::RightOuter(on)
                | JoinOperator::FullOuter(on) => refuse(&[(*on == JoinConstraint::None, "JOIN")])
                    .map_err(|error| error.hint("Add ON or USING, or write CROSS JOIN.")),
                _ => Err(near("JOIN")),
            }
        },
    )
}

fn alias(alias: Option<&TableAlias>) -> SqlResult<()> {
    let Some(TableAlias {
        explicit: _,
        name: _,
        columns: _,
        at,
    }) = alias
    else {
        return Ok(());
    };
    refuse(&[(at.is_some(), "AT")])
}

fn factor(factor: &TableFactor) -> SqlResult<()> {
    match factor {
        TableFactor::Table {
            name: _,
            alias: name,
            args,
            with_hints,
            version,
            with_ordinality,
            partitions,
            json_path,
            sample,
            index_directives,
            inheritance: _,
        } => {
            refuse(&[
                (
                    !with_hints.is_empty() || *with_ordinality && args.is_none(),
                    "WITH",
                ),
                (version.is_some(), "FOR"),
                (!partitions.is_empty(), "PARTITION"),
                (json_path.is_some(), "["),
                (!index_directives.is_empty(), "INDEX"),
                (sample.is_some() && args.is_some(), "TABLESAMPLE"),
                (
                    args.as_ref().is_some_and(|args| args.settings.is_some()),
                    "SETTINGS",
                ),
            ])?;
            alias(name.as_ref())
        }
        TableFactor::Derived {
            lateral: _,
            subquery: _,
            alias: name,
            sample,
        } => {
            refuse(&[(sample.is_some(), "TABLESAMPLE")])?;
            alias(name.as_ref())
        }
        TableFactor::Function {
            lateral: _,
            name: _,
            args: _,
            with_ordinality: _,
            alias: name,
        } => alias(name.as_ref()),
        TableFactor::UNNEST {
            alias: name,
            array_exprs: _,
            with_offset,
            with_offset_alias,
            with_ordinality: _,
        } => {
            refuse(&[(*with_offset || with_offset_alias.is_some(), "OFFSET")])?;
            alias(name.as_ref())
        }
        TableFactor::NestedJoin {
            table_with_joins,
            alias: name,
        } => {
            joins(table_with_joins)?;
            alias(name.as_ref())
        }
        // PostgreSQL has them, and the binder refuses them by name.
        TableFactor::JsonTable { .. } | TableFactor::XmlTable { .. } => Ok(()),
        TableFactor::TableFunction { .. } => Err(near("TABLE")),
        TableFactor::OpenJsonTable { .. } => Err(near("OPENJSON")),
        TableFactor::Pivot { .. } => Err(near("PIVOT")),
        TableFactor::Unpivot { .. } | TableFactor::UnpivotExpr { .. } => Err(near("UNPIVOT")),
        TableFactor::MatchRecognize { .. } => Err(near("MATCH_RECOGNIZE")),
        TableFactor::SemanticView { .. } => Err(near("SEMANTIC_VIEW")),
    }
}

/// The expressions of which the binder reads only a part. It refuses those that it does not know.
fn expression(expr: &Expr) -> SqlResult<()> {
    match expr {
        Expr::Function(found) => function(found),
        Expr::Cast {
            kind,
            expr: _,
            data_type: _,
            format,
        } => refuse(&[
            (matches!(kind, CastKind::TryCast | CastKind::SafeCast), "AS"),
            (format.is_some(), "FORMAT"),
        ]),
        Expr::In {
            expr: _,
            target: _,
            negated: _,
            global,
        } => refuse(&[(*global, "GLOBAL")]),
        Expr::Extract {
            field: _,
            syntax,
            expr: _,
        } => refuse(&[(*syntax == ExtractSyntax::Comma, ",")]),
        Expr::Ceil { expr: _, field } | Expr::Floor { expr: _, field } => match field {
            CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) => Ok(()),
            CeilFloorKind::DateTimeField(_) => Err(near("TO")),
            CeilFloorKind::Scale(_) => Err(SqlError::new(
                state::UNDEFINED_FUNCTION,
                "ceil and floor take one argument",
            )),
        },
        _ => Ok(()),
    }
}

fn function(function: &ast::Function) -> SqlResult<()> {
    let ast::Function {
        name: _,
        uses_odbc_syntax,
        parameters,
        args,
        within_group: _,
        filter: _,
        null_treatment,
        over: _,
    } = function;
    refuse(&[
        (*uses_odbc_syntax, "{"),
        (!matches!(parameters, FunctionArguments::None), "("),
        (null_treatment.is_some(), "NULLS"),
    ])?;
    let FunctionArguments::List(ast::FunctionArgumentList {
        duplicate_treatment: _,
        args,
        clauses,
    }) = args
    else {
        return Ok(());
    };
    let has_options = |arg| {
        matches!(
            arg,
            &FunctionArg::Unnamed(FunctionArgExpr::WildcardWithOptions(_))
        )
    };
    refuse(&[(args.iter().any(has_options), "*")])?;
    clauses.iter().try_for_each(|clause| match clause {
        FunctionArgumentClause::OrderBy(_)
        | FunctionArgumentClause::JsonNullClause(_)
        | FunctionArgumentClause::JsonReturningClause(_) => Ok(()),
        other => Err(near(&other.to_string())),
    })
}
