//! Writes a jsonpath as PostgreSQL does.

use super::tree::{Node, Path, Pattern, Step};
use crate::interrupt::tick;
use crate::stack::with_stack;
use crate::types::json::{write_jsonb, write_string};
use crate::value::Json;

/// The precedence of what needs no parentheses.
const HIGHEST: u8 = 6;

pub(super) fn write(path: &Path, out: &mut String) {
    if !path.is_lax {
        out.push_str("strict ");
    }
    let patterns = &path.patterns;
    Printer { patterns, out }.operand(&path.root, HIGHEST);
}

fn precedence(node: &Node) -> u8 {
    match node {
        Node::Or(_) => 0,
        Node::And(_) => 1,
        Node::Compare(..) | Node::StartsWith(..) => 2,
        Node::Arithmetic(_, rest) if matches!(rest.first(), Some(("+" | "-", _))) => 3,
        Node::Arithmetic(..) => 4,
        Node::Sign(..) => 5,
        Node::Matches(..) => HIGHEST,
        _ => u8::MAX,
    }
}

struct Printer<'a> {
    patterns: &'a [Pattern],
    out: &'a mut String,
}

impl Printer<'_> {
    /// In parentheses, unless it binds tighter than its operator.
    fn operand(&mut self, node: &Node, outer: u8) {
        match precedence(node) <= outer {
            true => self.between("(", node, ")"),
            false => self.node(node),
        }
    }

    fn between(&mut self, before: &str, node: &Node, after: &str) {
        self.out.push_str(before);
        with_stack(|| self.node(node));
        self.out.push_str(after);
    }

    /// Operators of one precedence, left-associative.
    fn chain<'n>(&mut self, own: u8, first: &Node, rest: impl ExactSizeIterator<Item = (&'n str, &'n Node)>) {
        self.out.push_str(&"(".repeat(rest.len().saturating_sub(1)));
        self.operand(first, own);
        for (index, (symbol, node)) in rest.enumerate() {
            self.out.extend([if index > 0 { ") " } else { " " }, symbol, " "]);
            self.operand(node, own);
        }
    }

    fn node(&mut self, node: &Node) {
        tick(16);
        let own = precedence(node);
        match node {
            Node::Root => self.out.push('$'),
            Node::Current => self.out.push('@'),
            Node::Last => self.out.push_str("last"),
            Node::Literal(value) => write_jsonb(value, self.out),
            Node::Variable(name) => {
                self.out.push('$');
                write_string(name, self.out);
            }
            Node::Steps(base, steps) => {
                match base.is_predicate() || matches!(**base, Node::Literal(Json::Number(_))) {
                    true => self.between("(", base, ")"),
                    false => self.operand(base, HIGHEST),
                }
                steps.iter().for_each(|step| self.step(step));
            }
            Node::Arithmetic(first, rest) => {
                self.chain(own, first, rest.iter().map(|(symbol, node)| (*symbol, node)))
            }
            Node::Sign(symbol, operand) => {
                self.out.push_str(symbol);
                self.operand(operand, own);
            }
            Node::Compare(symbol, left, right) => self.chain(own, left, [(*symbol, &**right)].into_iter()),
            Node::StartsWith(left, right) => self.chain(own, left, [("starts with", &**right)].into_iter()),
            Node::And(parts) | Node::Or(parts) => {
                let symbol = if matches!(node, Node::And(_)) { "&&" } else { "||" };
                if let Some((first, rest)) = parts.split_first() {
                    self.chain(own, first, rest.iter().map(|part| (symbol, part)));
                }
            }
            Node::Not(inner) => self.between("!(", inner, ")"),
            Node::IsUnknown(inner) => self.between("(", inner, ") is unknown"),
            Node::Exists(inner) => self.between("exists (", inner, ")"),
            Node::Matches(operand, index) => {
                self.operand(operand, own);
                if let Some(Pattern { text, flags }) = self.patterns.get(*index) {
                    self.out.push_str(" like_regex ");
                    write_string(text, self.out);
                    self.out.extend(
                        [" flag \"", flags, "\""]
                            .into_iter()
                            .filter(|_| !flags.is_empty()),
                    );
                }
            }
        }
    }

    fn step(&mut self, step: &Step) {
        let level = |level: u32| {
            if level == u32::MAX {
                "last".to_owned()
            } else {
                level.to_string()
            }
        };
        match step {
            Step::Key(key) => {
                self.out.push('.');
                write_string(key, self.out);
            }
            Step::AnyKey => self.out.push_str(".*"),
            Step::Any(0, u32::MAX) => self.out.push_str(".**"),
            Step::Any(first, last) if first == last => self.out.extend([".**{", &level(*first), "}"]),
            Step::Any(first, last) => self
                .out
                .extend([".**{", &level(*first), " to ", &level(*last), "}"]),
            Step::AnyElement => self.out.push_str("[*]"),
            Step::Elements(ranges) => {
                for (index, (from, to)) in ranges.iter().enumerate() {
                    self.between(if index == 0 { "[" } else { "," }, from, "");
                    if let Some(to) = to {
                        self.between(" to ", to, "");
                    }
                }
                self.out.push(']');
            }
            Step::Filter(condition) => self.between("?(", condition, ")"),
            Step::Method(method) => self.out.extend([".", method.name(), "()"]),
            Step::KeyValue => self.out.push_str(".keyvalue()"),
            Step::Datetime(template) => {
                self.out.push_str(".datetime(");
                if let Some(template) = template {
                    write_string(template, self.out);
                }
                self.out.push(')');
            }
        }
    }
}
