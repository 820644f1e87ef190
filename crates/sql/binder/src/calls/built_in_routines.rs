//! The built-in functions that run a query of their caller. Only a routine can do that, so they are
//! written in PL/pgSQL.

use std::sync::{Arc, LazyLock};

use meridian_sql_ir::catalog::routine::{Language, Mode, Parallel, Parameter};
use meridian_sql_ir::catalog::{PG_CATALOG, Routine};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::privileges::inquiry::ADMINISTRATOR;
use meridian_sql_types::{Oid, missing};

use super::intrinsics;
use crate::Binder;
use crate::composites::JSON_FUNCTIONS;

const REWRITE: &str = "
    DECLARE target pg_catalog.tsquery; substitute pg_catalog.tsquery;
    BEGIN
        FOR target, substitute IN EXECUTE rules LOOP
            query := coalesce(pg_catalog.ts_rewrite(query, target, substitute), query);
        END LOOP;
        RETURN (query);
    END";

/// The body of `ts_stat` that counts the words with these weights, or all if it names none.
fn statistics(weights: &str) -> String {
    format!(
        "BEGIN RETURN QUERY EXECUTE
            'SELECT lexeme, pg_catalog.count(*)::int,
                pg_catalog.sum(coalesce(pg_catalog.cardinality(positions), 1))::int
            FROM (' || pg_catalog.rtrim(query, E'; \\n') || '
            ) AS documents(words), pg_catalog.unnest(
                CASE $1 WHEN '''' THEN words
                ELSE pg_catalog.ts_filter(words, pg_catalog.string_to_array($1, NULL)::\"char\"[]) END)
            GROUP BY lexeme ORDER BY lexeme DESC'
        USING pg_catalog.regexp_replace({weights}, '[^a-dA-D]', '', 'g'); END"
    )
}

fn routine(
    oid: u32,
    name: &str,
    inputs: &[(&str, Oid)],
    outputs: &[(&str, Oid)],
    body: String,
) -> Arc<Routine> {
    let parameter = |(name, ty): &(&str, Oid), mode| Parameter {
        name: (*name).to_owned(),
        ty: *ty,
        mode,
        default: None,
    };
    let parameters = inputs.iter().map(|input| parameter(input, Mode::In));
    let returns_set = !outputs.is_empty();
    Arc::new(Routine {
        oid: Oid(oid),
        schema: PG_CATALOG,
        name: name.to_owned(),
        owner: ADMINISTRATOR.to_owned(),
        acl: Default::default(),
        comment: None,
        is_procedure: false,
        language: Language::PlPgSql,
        parameters: parameters
            .chain(outputs.iter().map(|output| parameter(output, Mode::Out)))
            .collect(),
        result: if returns_set { Oid::RECORD } else { Oid::TSQUERY },
        returns_set,
        body,
        standard_body: None,
        aggregate: None,
        notation: None,
        volatility: Volatility::Volatile,
        is_strict: true,
        is_security_definer: false,
        is_leakproof: false,
        parallel: Parallel::Unsafe,
        cost: 100.0,
        rows: if returns_set { 10_000.0 } else { 0.0 },
        settings: Vec::new(),
        conversions: None,
    })
}

static ALL: LazyLock<[Arc<Routine>; 3]> = LazyLock::new(|| {
    let counts = [("word", Oid::TEXT), ("ndoc", Oid::INT4), ("nentry", Oid::INT4)];
    let (query, weights) = (("query", Oid::TEXT), ("weights", Oid::TEXT));
    let with_rules = [("query", Oid::TSQUERY), ("rules", Oid::TEXT)];
    [
        routine(3_685, "ts_rewrite", &with_rules, &[], REWRITE.to_owned()),
        routine(3_689, "ts_stat", &[query], &counts, statistics("''")),
        routine(
            3_690,
            "ts_stat",
            &[query, weights],
            &counts,
            statistics("weights"),
        ),
    ]
});

/// Those with this name.
pub(super) fn named(name: &str) -> Vec<&Arc<Routine>> {
    ALL.iter().filter(|routine| routine.name == name).collect()
}

impl Binder<'_> {
    /// Whether a name that the registry lacks is that of a function which only PostgreSQL has.
    pub fn is_missing_function(name: &str) -> bool {
        missing::is_function(name)
            && named(name).is_empty()
            && !intrinsics::NAMES.contains(&name)
            && !JSON_FUNCTIONS.contains(&name)
    }
}
