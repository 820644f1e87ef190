//! Random sentences of a grammar, and mutations of them, from a fixed seed.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use crate::ast::Statement;
use crate::{count_tokens, legacy, parse, redact_with};

/// The alternatives of a nonterminal. The first one ends the recursion.
fn alternatives(word: &str) -> Option<&'static str> {
    Some(match word {
        "NAME" => r#"a | b | "C""" | time | year | value | U&"\00e4""#,
        "ATOM" => {
            r"NAME | t . NAME | 1 | 2.5e3 | 9223372036854775808 | 'ä''' | E'\n\u00e4' | $q$;$q$ | $1
            | null | b'01' | current_time ( 2 ) | date 'x' | interval '1' day to second ( 2 )"
        }
        "OP" => "+ | - | * | ^ | || | ->> | and | or | at time zone | operator ( s . < )",
        "TYPE" => "int | s . t ( 1 ) [ ] | char varying ( 3 ) | time with time zone | interval year array",
        "E" => {
            "ATOM | ATOM | ATOM | E OP E | E OP E | - E | not E | ( E ) | ( E , E ) | ( Q ) | ( ATOM TEST )
            | E :: TYPE | E collate c | ( E ) [ E : ] . f | array [ [ E ] ] | exists ( Q ) | CALL
            | case E when E then E else E end | f ( distinct E order by E ) filter ( where E )
            | f ( * ) over ( w order by E desc rows between E preceding and current row exclude ties )"
        }
        "TEST" => {
            "isnull | is not true | < ( E ) | not in ( E , E ) | in ( Q ) | like all ( Q )
            | between symmetric ATOM and ATOM | not similar to ATOM escape ATOM | is not nfc normalized"
        }
        "CALL" => {
            "f ( ) | s . f ( E , variadic a => E ) | coalesce ( E ) | extract ( year from E )
            | substring ( E for E ) | trim ( leading E from E ) | overlay ( E placing E from E )"
        }
        "F" => {
            "t | only s . t u ( a ) | lateral ( Q ) u | F left join F on E | F cross join F | CALL u
            | ( F join F using ( a ) as j ) k | rows from ( CALL as ( a TYPE ) ) with ordinality"
        }
        "S" => {
            "table t | select E | values ( E ) , ( E ) | S union all S | S intersect S
            | select distinct on ( E ) E x , * from F , F where E group by cube ( E ) , ( ) having E"
        }
        "Q" => {
            "S | S | ( S ) order by E nulls last limit E for key share nowait | ( Q ) except S
            | with recursive w as materialized ( DML ) cycle a set b using c S"
        }
        "DML" => {
            "Q | Q | update t set a [ E ] = E , ( a , b ) = E from F | delete from t u using F where E
            | insert into t ( a ) Q on conflict ( CALL ) where E do update set a = E returning E"
        }
        "COLUMN" => {
            "NAME TYPE | COLUMN default ATOM | COLUMN check ( E ) | COLUMN unique deferrable
            | COLUMN references t on delete set null | COLUMN generated always as identity ( start 1 )"
        }
        "STATEMENT" => {
            "DML | DML | DML | DML | create table t ( COLUMN , like u including all )
            | alter table t add COLUMN , alter a type TYPE using E | create index on t ( CALL desc )
            | create schema s create view v as Q grant select ( a ) on v to public | explain verbose DML
            | copy ( DML ) to stdout csv | create function f ( ) begin atomic DML ; end"
        }
        _ => return None,
    })
}

struct Generator(TestRng);

impl Generator {
    fn new() -> Self {
        Self(TestRng::deterministic_rng(RngAlgorithm::XorShift))
    }

    fn below(&mut self, limit: usize) -> usize {
        self.0.next_u32() as usize % limit
    }

    fn expand(&mut self, word: &'static str, depth: usize) -> Vec<&'static str> {
        let Some(all) = alternatives(word) else {
            return vec![word];
        };
        let all: Vec<_> = all.split(" | ").collect();
        let chosen = all[if depth == 0 { 0 } else { self.below(all.len()) }];
        chosen
            .split_whitespace()
            .flat_map(|word| self.expand(word, depth.saturating_sub(1)))
            .collect()
    }
}

fn assert_round_trip(statement: &Statement, text: &str) {
    if let Statement::Dml(dml) = statement {
        assert!(super::statement(&dml.to_string()) == *statement, "{text}\n{dml}");
    }
}

#[test]
fn sentences_parse_and_survive_printing() {
    let mut generator = Generator::new();
    for _ in 0..2_000 {
        let text = generator.expand("STATEMENT", 7).join(" ");
        assert_round_trip(&super::statement(&text), &text);
    }
}

#[test]
fn mutations_parse_or_fail_within_the_text() {
    let mut generator = Generator::new();
    let mut noise = vec![
        "'", "\"", "\\", "$", "/*", "--", "ä", "e'\\", "u&'\\", "1e", ".", ";", "\n",
    ];
    noise.extend(meridian_sql_types::keywords::all().map(|keyword| keyword.word));
    for _ in 0..10_000 {
        let mut words = generator.expand("STATEMENT", 5);
        let (a, b) = (generator.below(words.len()), generator.below(words.len()));
        match generator.below(5) {
            0 => words.swap(a, b),
            1 => words[a] = "",
            2 => words.truncate(a),
            3 => words.insert(a, noise[b % 13]),
            _ => words[a] = noise[generator.below(noise.len())],
        }
        let text = words.join(if generator.below(10) == 0 { "" } else { " " });
        match parse(&text) {
            Ok(all) => all
                .iter()
                .for_each(|parsed| assert_round_trip(&parsed.statement, &text)),
            Err(error) => assert!(error.position <= Some(text.chars().count() as u32 + 1), "{text}"),
        }
        assert!(
            count_tokens(&text, crate::Options::default(), usize::MAX)
                .unwrap()
                .total()
                <= text.len()
        );
        assert!(redact_with(&text, crate::Options::default()).len() <= text.len());
        assert!(
            !legacy::query(&text).is_err_and(|error| error.code == "XX000"),
            "{text}"
        );
    }
}
