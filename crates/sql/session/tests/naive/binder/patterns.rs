//! No pattern over a node of the syntax tree has `..`, which would pass over a clause unnoticed.
//!
//! `matches!` is exempt, since it only classifies a node.

use std::fs;
use std::path::Path;

/// These look at nodes that are bound elsewhere: for the names of columns, and for locations.
const INSPECTING: [&str; 2] = ["output.rs", "mentions.rs"];

fn is_in_name(found: char) -> bool {
    found.is_alphanumeric() || found == '_'
}

/// The names under which a file knows the syntax tree and its types.
fn imported(source: &str) -> Vec<&str> {
    let imports = source
        .split("use ")
        .skip(1)
        .filter_map(|rest| rest.split(';').next());
    let imports =
        imports.filter(|import| import.starts_with("meridian_sql_parser::") || import.starts_with("ast::"));
    let names = imports.flat_map(|import| import.split(',')).filter_map(|item| {
        item.split(|found| !is_in_name(found))
            .rfind(|word| !word.is_empty())
    });
    names.chain(["ast", "meridian_sql_parser"]).collect()
}

/// What stands before each bracket that is open at the end of a text, the innermost first.
fn enclosing(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    text.char_indices().rev().filter_map(move |(offset, found)| {
        match found {
            ')' | ']' | '}' => depth += 1,
            '(' | '[' | '{' if depth > 0 => depth -= 1,
            '(' | '[' | '{' => {
                return text[..offset]
                    .trim_end()
                    .rsplit(|found| !is_in_name(found) && !":!".contains(found))
                    .next();
            }
            _ => {}
        }
        None
    })
}

/// The numbers of the lines with such a pattern.
fn rest_patterns(source: &str) -> Vec<usize> {
    let names = imported(source);
    let is_forbidden = |offset: &usize| {
        let (before, after) = (&source[..*offset], &source[offset + 2..]);
        let is_node = |path: &str| {
            path.split("::")
                .next()
                .is_some_and(|first| names.contains(&first))
        };
        after.trim_start().starts_with(['}', ')', ','])
            && enclosing(before).next().is_some_and(is_node)
            && !enclosing(before).any(|path| path.ends_with("matches!"))
    };
    let offsets = source.match_indices("..").map(|(offset, _)| offset);
    offsets
        .filter(is_forbidden)
        .map(|offset| source[..offset].matches('\n').count() + 1)
        .collect()
}

#[test]
fn the_binder_destructures_nodes_completely() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../binder/src");
    let (mut pending, mut found) = (vec![root.clone()], Vec::new());
    while let Some(path) = pending.pop() {
        if INSPECTING.iter().any(|exempt| path == root.join(exempt)) {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let lines = rest_patterns(&fs::read_to_string(&path).unwrap());
            found.extend(lines.iter().map(|line| format!("{}:{line}", path.display())));
        }
    }
    assert!(found.is_empty(), "name every field in these patterns: {found:#?}");
}

#[test]
fn only_rest_patterns_over_nodes_are_found() {
    let source = "use meridian_sql_parser::ast::{self, ExprKind, Join as Written};
        let ast::Delete { table: ast::Relation { name, only }, .. } = delete;
        if let ExprKind::NullIf(first, ..) = kind {}
        let Written {
            ..
        } = join;
        let Join { left, .. } = plan;
        let copy = ast::Query { limit, ..query };
        if !matches!(kind, ExprKind::Row { .. }) {}";
    assert_eq!(rest_patterns(source), [2, 3, 5]);
}
