use std::sync::Arc;

use meridian_sql_types::error::state;
use meridian_sql_types::memory::Budget;

use super::{code, statement};
use crate::ast::{Dml, QueryBody, Statement};
use crate::{Options, Reservation, TokenCounts, count_tokens};

#[test]
fn long_texts_and_long_chains_are_refused() {
    for part in ["+1", "::int", " UNION SELECT 1", " UNION TABLE t EXCEPT TABLE t"] {
        let text = format!("SELECT 1{}", part.repeat(10_000));
        assert_eq!(code(&text), Some(state::STATEMENT_TOO_COMPLEX), "{part}");
    }
    // Quotes in comments and escapes hide nothing.
    let start = "SELECT /* /* */ ' */ date'\\', -- '\n E'\\'', $$'$$, $1, 1";
    for part in [", 1", "+-"] {
        let text = start.to_owned() + &part.repeat(400_000);
        assert_eq!(code(&text), Some(state::PROGRAM_LIMIT_EXCEEDED));
        assert_eq!(
            count_tokens(&text, Options::default(), 1_000).unwrap().total(),
            1_001
        );
    }
}

#[test]
fn only_texts_beyond_the_fixed_limit_need_a_reservation() {
    let budget = Arc::new(Budget::new(8 << 20));
    let reserve = |tokens: usize| Reservation::if_needed(&"; ".repeat(tokens), Options::default(), &budget);
    assert!(reserve(500_000).unwrap().is_none());
    assert_eq!(reserve(500_001).unwrap_err().code, "53200");
    assert_eq!(budget.used(), 0);
}

#[test]
fn only_constants_in_lists_count_as_data() {
    for (text, data, syntax) in [
        ("VALUES (1, 'a'), (NULL, true) ORDER BY 1, 2", 11, 6),
        ("a IN (1, 2) AND ARRAY[3]", 8, 4),
        ("VALUES (f(1, 2), $1)", 1, 10),
        ("a IN (SELECT 1, 2)", 1, 7),
        ("SELECT 1, 2", 0, 4),
    ] {
        let counts = count_tokens(text, Options::default(), usize::MAX).unwrap();
        assert_eq!(counts, TokenCounts { data, syntax }, "{text}");
    }
}

#[test]
fn long_lists_are_no_chains() {
    for text in [
        format!("SELECT a IN ({} 1)", "1, ".repeat(100_000)),
        format!("SELECT CASE {} END", "WHEN a = 1 THEN 'x' ".repeat(20_000)),
        format!("SELECT '{}'", "x,".repeat(4 << 20)),
        format!("SELECT 1{}", " UNION ALL SELECT 1 + 1".repeat(9_000)),
        format!("SELECT a{}", " OR a = 1 AND b".repeat(11_000)),
    ] {
        assert_eq!(code(&text), None);
    }
}

#[test]
fn every_tree_that_is_accepted_fits_the_stack() {
    let chain = " + 1".repeat(100) + ")";
    for (start, open, middle, close) in [
        ("select ", "(1, ", "1", ")"),
        ("select ", "(", "1", chain.as_str()),
        ("select ", "f(", "1", ")"),
        ("select ", "not ", "a", ""),
        ("select array", "[", "1", "]"),
        ("select ", "((select ", "1", ") + 1)"),
        ("select ", "1::t(", "1", ")"),
        ("select ", "f() over (order by ", "1", ")"),
        ("select from ", "", "t", " cross join t"),
        ("select from ", "t join ", "t", " on a"),
        ("select group by ", "grouping sets (", "a", ")"),
        ("", "select from (", "table t", ") t"),
        ("", "(", "table t", " union table t limit 1)"),
        ("", "((", "table t", " union table t) except table t)"),
        ("", "table t union (", "table t", ")"),
        ("", "with t as (", "table t", ") delete from t"),
    ] {
        let text = |depth| format!("{start}{}{middle}{}", open.repeat(depth), close.repeat(depth));
        let depths: Vec<usize> = (1..=crate::limits::MAX_DEPTH).collect();
        let deepest = depths.partition_point(|depth| code(&text(*depth)).is_none());
        assert_eq!(
            code(&text(deepest + 1)),
            Some(state::STATEMENT_TOO_COMPLEX),
            "{open}"
        );
        let tree = statement(&text(deepest));
        let copy = tree.clone();
        assert!(copy == tree);
    }
}

#[test]
fn parentheses_do_not_shorten_chains() {
    let text = |close: &str, count| format!("SELECT {}a{}", "(".repeat(count), close.repeat(count));
    assert_eq!(code(&text(" + 1)", 4_000)), None);
    assert_eq!(code(&text(" OR b)", 4_000)), None);
    assert_eq!(code(&text(")", 5_001)), Some(state::STATEMENT_TOO_COMPLEX));
}

#[test]
fn parentheses_divide_a_chain_of_queries_that_would_be_too_long() {
    let first = format!("(TABLE t{})", " UNION TABLE t".repeat(9_998));
    for (more, expected) in [(1, 10_000), (2, 3)] {
        let text = first.clone() + &" UNION TABLE t".repeat(more);
        let Statement::Dml(Dml::Query(query)) = statement(&text) else {
            panic!("no query");
        };
        assert!(
            matches!(&query.body, QueryBody::SetOperation { operands, .. } if operands.len() == expected)
        );
    }
}
