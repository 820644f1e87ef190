//! The shapes of bound plans. The results of statements are tested against PostgreSQL's.

mod patterns;

use std::sync::{Arc, LazyLock};

use meridian_sql_binder::Binder;
use meridian_sql_ir::catalog::{Catalog, Column, Index, IndexColumn, Object, PUBLIC, Table, View};
use meridian_sql_ir::function::Registry;
use meridian_sql_ir::logical::{Plan, Query};
use meridian_sql_ir::system::Builtins;
use meridian_sql_parser::ast::Statement;
use meridian_sql_types::{Oid, SqlError, SqlResult};

static BUILTINS: LazyLock<Builtins> = LazyLock::new(|| {
    Builtins::new(Registry::new(Vec::new()), &[], |_, text, _| {
        Err(SqlError::unsupported(text))
    })
});

/// Binds a statement over `item (id bigint PRIMARY KEY, name text)`, and types its parameters.
fn bind(text: &str) -> SqlResult<(Query, Vec<Oid>)> {
    bind_with(text, Vec::new())
}

fn catalog_with(mut objects: Vec<Object>) -> Catalog {
    let mut table = Table::new(Oid(20_000), PUBLIC, "item".to_owned(), "meridian".to_owned());
    table.columns = vec![
        Column::new(1, "id".to_owned(), Oid::INT8.into()),
        Column::new(2, "name".to_owned(), Oid::TEXT.into()),
    ];
    let key = Index::new(Oid(20_001), "item_pkey".to_owned(), 1, vec![IndexColumn::new(1)]);
    table.indexes = vec![Index {
        is_unique: true,
        is_constraint: true,
        ..key
    }];
    objects.push(Object::Table(table));
    Catalog::new(1, objects)
}

fn bind_with(text: &str, objects: Vec<Object>) -> SqlResult<(Query, Vec<Oid>)> {
    let (catalog, context) = (catalog_with(objects), Arc::default());
    let Statement::Dml(statement) = meridian_sql_parser::parse(text)?.remove(0).statement else {
        panic!("{text} has no plan")
    };
    let params = vec![Oid::UNKNOWN; text.matches('$').count()];
    let mut binder = Binder::new(&BUILTINS, &catalog, &context, &[PUBLIC], text, params);
    Ok((binder.statement(&statement)?, binder.params))
}

/// The view `v<number>` in the first stored format, with a `bigint` for each of these columns.
fn view(number: u32, columns: &[&str], query: &str) -> Object {
    let columns = columns
        .iter()
        .zip(1..)
        .map(|(name, id)| Column::new(id, (*name).to_owned(), Oid::INT8.into()));
    Object::View(View {
        oid: Oid(30_000 + number),
        schema: PUBLIC,
        name: format!("v{number}"),
        owner: "meridian".to_owned(),
        columns: columns.collect(),
        query: query.to_owned(),
        search_path: vec![PUBLIC],
        uses: Vec::new(),
        options: Vec::new(),
        triggers: Vec::new(),
        acl: Default::default(),
        comment: None,
        conversions: None,
    })
}

/// The operators from the top of a plan along its first inputs.
fn operators(text: &str) -> String {
    let (query, _) = bind(text).unwrap();
    assert!(query.plan.free_columns().is_empty(), "{text}");
    let path = std::iter::successors(Some(&query.plan), |plan| {
        let mut first = None;
        plan.for_each_input(&mut |input| first = first.or(Some(input)));
        first
    });
    let name = |plan| {
        format!("{plan:?}")
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect()
    };
    path.map(name).collect::<Vec<String>>().join(" ")
}

#[test]
fn volatile_and_set_returning_items_follow_the_sort() {
    assert_eq!(
        operators("SELECT id + 1 FROM item ORDER BY name"),
        "Sort Project Scan"
    );
    assert_eq!(
        operators("SELECT random() FROM item ORDER BY name"),
        "Project Sort Scan"
    );
    assert_eq!(
        operators("SELECT generate_series(1, id) FROM item ORDER BY name"),
        "ProjectSet Sort Scan"
    );
    assert_eq!(
        operators("SELECT generate_series(1, id) FROM item ORDER BY 1"),
        "Sort ProjectSet Scan"
    );
}

#[test]
fn nested_set_returning_functions_get_an_operator_for_each_depth() {
    let text = "SELECT generate_series(1, generate_series(1, id)), generate_series(5, 6) FROM item";
    assert_eq!(operators(text), "ProjectSet ProjectSet Scan");
}

#[test]
fn an_aggregate_belongs_to_the_query_whose_columns_it_uses() {
    assert_eq!(
        operators("SELECT (SELECT max(id)) FROM item"),
        "Project Aggregate Scan"
    );
    assert_eq!(operators("SELECT (SELECT max(1)) FROM item"), "Project Scan");
}

#[test]
fn rows_of_subqueries_are_locked_after_the_limit() {
    assert_eq!(
        operators("SELECT * FROM (SELECT name FROM item) s LIMIT 1 FOR UPDATE"),
        "Lock Limit Scan"
    );
}

#[test]
fn long_set_operations_stay_shallow() {
    let chain = |operator| vec!["SELECT id FROM item"; 4_096].join(operator);
    let (union, _) = bind(&chain(" UNION ALL ")).unwrap();
    assert!(matches!(union.plan, Plan::Set(set) if set.inputs.len() == 4_096));
    assert_eq!(operators(&chain(" EXCEPT ")), "Set Scan");
    assert_eq!(operators(&chain(" INTERSECT ")), "Set ".repeat(12) + "Scan");
}

#[test]
fn the_casts_of_an_operand_share_an_operator() {
    assert_eq!(
        operators("SELECT 1, 2, 3 UNION SELECT id, id, id FROM item"),
        "Set Project Project Values"
    );
}

#[test]
fn parameters_get_the_types_of_their_destinations() {
    for text in [
        "INSERT INTO item VALUES ($1, $2)",
        "INSERT INTO item SELECT $1, $2 LIMIT 1",
        "UPDATE item SET (id, name) = ($1, $2)",
        "SELECT $1, $2 UNION TABLE item",
        "SELECT $2 LIMIT $1",
    ] {
        assert_eq!(bind(text).unwrap().1, [Oid::INT8, Oid::TEXT], "{text}");
    }
}

#[test]
fn errors_point_at_their_causes() {
    for (marked, code) in [
        ("SELECT 'ä', max(id), ^id FROM item GROUP BY name", "42803"),
        ("SELECT ^item.id FROM item AS other", "42P01"),
        (
            "SELECT 1 FROM item FULL JOIN LATERAL (SELECT ^name) s ON true",
            "42P10",
        ),
        ("INSERT INTO item VALUES (1, 'a'), (^true, 'b')", "42804"),
        (
            "WITH RECURSIVE w AS (SELECT 1 UNION SELECT 1 FROM w a, ^w b) TABLE w",
            "42P19",
        ),
    ] {
        let error = bind(&marked.replace('^', "")).unwrap_err();
        let position = marked
            .chars()
            .zip(1..)
            .find_map(|(found, position)| (found == '^').then_some(position));
        assert_eq!((error.code, error.position), (code, position), "{marked}");
    }
}

#[test]
fn stored_views_are_exempt_from_newer_checks() {
    for query in [
        "SELECT NULL UNION SELECT NULL UNION SELECT id FROM item",
        "SELECT id FROM item UNION SELECT DISTINCT '2'",
        "SELECT count(*) FROM item GROUP BY 'x', to_json(name)",
        "SELECT id + (SELECT max(id)) FROM item",
        "SELECT a.id FROM item AS a JOIN item AS b USING (name) AS a",
        "SELECT id + length(name) FROM (SELECT * FROM item) AS s GROUP BY id",
        "SELECT a.id FROM item AS a LEFT JOIN item AS b ON false FOR UPDATE",
        "WITH RECURSIVE w AS (SELECT id FROM item UNION SELECT w.id FROM w, w AS x) SELECT * FROM w",
    ] {
        assert!(bind(query).is_err(), "{query}");
        let (stored, _) = bind_with("TABLE v0", vec![view(0, &["n"], query)]).unwrap();
        assert_eq!(stored.columns[0].ty.oid, Oid::INT8, "{query}");
    }
}

#[test]
fn a_change_in_a_stored_view_keeps_its_text_with_qualified_names() {
    let change = "DELETE FROM item RETURNING (id)";
    let query = format!("WITH one AS (SELECT TOP 1 2), gone AS ({change} -- all\n) SELECT id FROM gone");
    let Object::View(view) = view(0, &["id"], &query) else {
        panic!("no view")
    };
    let (catalog, context) = (catalog_with(Vec::new()), Arc::default());
    let mut binder = Binder::new(&BUILTINS, &catalog, &context, &[PUBLIC], "", Vec::new());
    let stored = binder.view_definition(&view).unwrap().0.stored();
    let qualified = "gone AS ( DELETE FROM public.item RETURNING (id) )";
    assert!(stored.contains(qualified), "{stored}");
}

#[test]
fn columns_of_written_views_cannot_grow_without_bounds() {
    let mut views = vec![view(0, &["id", "n"], "SELECT id, id FROM item")];
    views.extend((0..40).map(|below| {
        view(
            below + 1,
            &["id", "n"],
            &format!("SELECT id, n + n FROM v{below}"),
        )
    }));
    assert!(bind_with("DELETE FROM v5", views.clone()).is_ok());
    assert_eq!(bind_with("DELETE FROM v40", views).unwrap_err().code, "54001");
}
