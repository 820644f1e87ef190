//! Expressions as PostgreSQL writes them, for `\d` and dumps: with all conversions, also those that
//! were not written.
//!
//! There is a long form, with parentheses around every operator, and a short one.

use std::cmp::Ordering;

use sqlparser::ast;

use super::functions::find_relation;
use super::{describe, relation_name};
use meridian_sql_binder::{Binder, Clause, Scope, expression_scope, same};
use meridian_sql_ir::catalog::{PUBLIC, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind, Slot, Subscript};
use meridian_sql_functions::extensions;
use meridian_sql_ir::plan::SubqueryKind;
use crate::syntax::quoted;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, Type};

/// Words that are functions without parentheses.
const CLOCKS: [&str; 5] = [
    "current_date",
    "current_time",
    "current_timestamp",
    "localtime",
    "localtimestamp",
];

/// How tightly the parts of an expression belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// It never needs parentheses.
    Simple,
    /// An operator between two values.
    Operator(&'static str),
    /// An operator before a value.
    Prefix,
    /// IS NULL and the like.
    Test,
    /// ANY, ALL and subqueries.
    Quantified,
    And,
    Or,
    Not,
}

/// What is around a part of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Around {
    /// Nothing, or something with its own parentheses.
    Nothing,
    /// An operator, and whether this is its left side.
    Operator(&'static str, bool),
    And,
    Or,
    Not,
    /// A conversion or a test.
    Other,
}

/// A part of an expression as SQL.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) text: String,
    pub(super) class: Class,
}

impl Part {
    pub(super) fn simple(text: impl Into<String>) -> Option<Self> {
        let text = text.into();
        Some(Self {
            text,
            class: Class::Simple,
        })
    }

    fn new(text: String, class: Class) -> Option<Self> {
        Some(Self { text, class })
    }

    /// Whether the short form has parentheses around it.
    fn needs_parentheses(&self, around: Around) -> bool {
        let priority = |symbol: &str| match symbol {
            "+" | "-" => Some(1),
            "*" | "/" | "%" => Some(2),
            _ => None,
        };
        match (self.class, around) {
            (Class::Simple, _) | (_, Around::Nothing) => false,
            (Class::Operator(symbol), Around::Operator(parent, is_left)) => {
                match (priority(symbol), priority(parent)) {
                    (Some(own), Some(parent)) => own < parent || own == parent && !is_left,
                    _ => true,
                }
            }
            (Class::Operator(_) | Class::Prefix | Class::Test, Around::And | Around::Or | Around::Not) => {
                false
            }
            (Class::And | Class::Not, Around::And | Around::Or) | (Class::Or, Around::Or) => false,
            _ => true,
        }
    }
}

/// What stands before a part: a space, unless the part begins a line of its own.
fn space(text: &str) -> &'static str {
    if text.starts_with('\n') { "" } else { " " }
}

/// Writes bound expressions. Parts that it cannot write make the whole one `None`.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) env: &'a Env,
    /// The names of the columns.
    pub(super) columns: &'a [String],
    /// Those of the enclosing queries, the nearest one last.
    pub(super) outer: &'a [Vec<String>],
    /// What is computed by other steps.
    pub(super) slots: &'a [((Slot, usize), Part)],
    pub(super) is_short: bool,
    /// How far the lines of CASE are moved to the right.
    pub(super) indent: usize,
}

/// A stored expression over the columns of a table, or over none. `ty`: the type to which it is
/// converted.
pub(crate) fn shown(
    env: &Env,
    table: Option<&Table>,
    text: &str,
    ty: Option<Type>,
    is_short: bool,
) -> String {
    let written = written(env, table, text, ty, is_short);
    written.unwrap_or_else(|| {
        let portable = crate::syntax::expression(text).map(|parsed| crate::syntax::portable(&parsed));
        describe::expression(env, portable.as_deref().unwrap_or(text))
    })
}

/// A bound expression over columns with these names.
pub(crate) fn bound_text(env: &Env, columns: &[String], expr: &Expr) -> Option<String> {
    let writer = Writer {
        env,
        columns,
        outer: &[],
        slots: &[],
        is_short: false,
        indent: 0,
    };
    writer.text(expr, Around::Nothing)
}

fn written(env: &Env, table: Option<&Table>, text: &str, ty: Option<Type>, is_short: bool) -> Option<String> {
    let parsed = crate::syntax::expression(text).ok()?;
    if let Some(name) = clock(&parsed) {
        return Some(name);
    }
    let mut binder = Binder::new(&env.catalog, &env.context, &[PUBLIC], text, Vec::new());
    let scope = table.map_or_else(Scope::default, expression_scope);
    let mut clause = Clause::plain("");
    let mut bound = binder.expr(&parsed, &scope, &mut clause).ok()?;
    if bound.ty.oid == Oid::UNKNOWN {
        let ty = ty.map_or(Oid::TEXT, |ty| ty.oid);
        bound = binder.coerce(bound, ty.into(), CastContext::Assignment).ok()?;
    }
    let columns = table.into_iter().flat_map(|table| &table.columns);
    let columns: Vec<String> = columns.map(|column| quoted(&column.name)).collect();
    let writer = Writer {
        env,
        columns: &columns,
        outer: &[],
        slots: &[],
        is_short,
        indent: 0,
    };
    let mut slots = Vec::new();
    for (place, subquery) in clause.subqueries().iter().enumerate() {
        let SubqueryKind::Sequence(name, args) = &subquery.kind else {
            return None;
        };
        let args = Writer {
            slots: &slots,
            ..writer
        }
        .arguments(args)?;
        slots.push(((Slot::Subquery, place), Part::simple(format!("{name}({args})"))?));
    }
    Writer {
        slots: &slots,
        ..writer
    }
    .text(&bound, Around::Nothing)
}

/// CURRENT_TIMESTAMP and the like, which are bound as `now()`.
fn clock(expr: &ast::Expr) -> Option<String> {
    let name = expr.to_string().to_lowercase();
    let bare = name.split('(').next()?;
    let is_clock =
        CLOCKS.contains(&bare) && matches!(expr, ast::Expr::Function(_) | ast::Expr::Identifier(_));
    is_clock.then(|| name.trim_end_matches("()").to_uppercase())
}

/// Whether PostgreSQL has operators between these types, so that nothing is converted.
fn are_compared(from: Oid, to: Oid) -> bool {
    const FAMILIES: [&[Oid]; 3] = [
        &[Oid::INT2, Oid::INT4, Oid::INT8],
        &[Oid::FLOAT4, Oid::FLOAT8],
        &[Oid::DATE, Oid::TIMESTAMP, Oid::TIMESTAMPTZ],
    ];
    FAMILIES
        .iter()
        .any(|family| family.contains(&from) && family.contains(&to))
}

impl Writer<'_> {
    /// An expression, with the parentheses that it needs.
    pub(super) fn text(&self, expr: &Expr, around: Around) -> Option<String> {
        Some(self.inside(self.part(expr, false)?, around))
    }

    /// A part, with the parentheses that it needs.
    pub(super) fn inside(&self, part: Part, around: Around) -> String {
        let needs = match self.is_short {
            true => part.needs_parentheses(around),
            false => part.class != Class::Simple,
        };
        match needs {
            true => format!("({})", part.text),
            false => part.text,
        }
    }

    /// An argument, with the conversions that were not written.
    fn argument(&self, expr: &Expr, around: Around) -> Option<String> {
        Some(self.inside(self.part(expr, true)?, around))
    }

    fn arguments(&self, args: &[Expr]) -> Option<String> {
        let all = args.iter().map(|arg| self.argument(arg, Around::Nothing));
        Some(all.collect::<Option<Vec<_>>>()?.join(", "))
    }

    /// A side of an operator.
    fn side(&self, expr: &Expr, around: Around) -> Option<String> {
        if let Kind::Cast {
            input,
            is_explicit: false,
        } = &expr.kind
            && are_compared(input.ty.oid, expr.ty.oid)
        {
            return self.argument(input, around);
        }
        // Operators for varchar are those for text.
        match &expr.kind {
            _ if expr.ty.oid != Oid::VARCHAR => self.argument(expr, around),
            Kind::Const(value) => self.constant(value, Oid::TEXT.into()),
            _ => self.converted(expr, Oid::TEXT.into()),
        }
    }

    fn converted(&self, input: &Expr, ty: Type) -> Option<String> {
        let name = describe::shown_type(self.env, ty);
        if let Kind::Const(value) = &input.kind
            && input.ty.oid == ty.oid
            && input.ty.modifier == -1
        {
            return Some(format!("{}::{name}", self.literal(value, ty)));
        }
        let text = self.text(input, Around::Other)?;
        Some(match self.is_short {
            true => format!("{text}::{name}"),
            false => format!("({text})::{name}"),
        })
    }

    fn literal(&self, value: &Datum, ty: Type) -> String {
        let mut text = String::new();
        meridian_sql_types::types::text::write(value, ty, &self.env.context, &mut text);
        meridian_sql_functions::quote::literal(&text)
    }

    fn constant(&self, value: &Datum, ty: Type) -> Option<String> {
        let name = || {
            let ty = if ty.oid == Oid::UNKNOWN {
                Oid::TEXT.into()
            } else {
                ty
            };
            describe::shown_type(self.env, ty)
        };
        Some(match value {
            Datum::Null => format!("NULL::{}", name()),
            Datum::Bool(value) => value.to_string(),
            Datum::Int4(value) if *value >= 0 && ty.oid == Oid::INT4 => value.to_string(),
            Datum::Oid(oid) if ty.oid == Oid::REGCLASS => {
                let relation = relation_name(self.env, *oid)?;
                format!("{}::regclass", meridian_sql_functions::quote::literal(&relation))
            }
            value => {
                let literal = self.literal(value, ty);
                let digits = literal.trim_matches('\'');
                let is_plain = ty.oid == Oid::NUMERIC
                    && ty.modifier == -1
                    && digits.starts_with(|first: char| first.is_ascii_digit())
                    && digits.contains('.');
                match is_plain {
                    true => digits.to_owned(),
                    false => format!("{literal}::{}", name()),
                }
            }
        })
    }

    /// `shows_casts`: also conversions that were not written.
    pub(super) fn part(&self, expr: &Expr, shows_casts: bool) -> Option<Part> {
        let enclosed = |expr: &Expr| self.text(expr, Around::Nothing);
        match &expr.kind {
            Kind::Const(value) => Part::simple(self.constant(value, expr.ty)?),
            Kind::Column(place) => Part::simple(self.columns.get(*place)?.as_str()),
            Kind::Outer(level, place) => {
                let scope = self.outer.len().checked_sub(level + 1)?;
                Part::simple(self.outer.get(scope)?.get(*place)?.as_str())
            }
            Kind::Slot(slot, number) => {
                let mut slots = self.slots.iter();
                slots
                    .find(|(known, _)| *known == (*slot, *number))
                    .map(|(_, part)| part.clone())
            }
            Kind::Param(_) | Kind::Field(..) => None,
            Kind::Call { name, args, .. } => {
                let name: &'static str = name;
                self.call(name, args)
            }
            Kind::Lookup { function, args } => match function.name {
                "regclass_in" => {
                    let Some(Kind::Const(Datum::Text(text))) = args.first().map(|arg| &arg.kind) else {
                        return None;
                    };
                    let number = text.parse().ok().map(Oid);
                    let found = number.or_else(|| find_relation(self.env, text))?;
                    Part::simple(self.constant(&Datum::Oid(found), Oid::REGCLASS.into())?)
                }
                // Conversions of numbers of objects to their names.
                name if name.ends_with("_name") || name.ends_with("_in") => None,
                "current_user" | "session_user" | "user" | "current_role" | "current_catalog" => {
                    Part::simple(function.name.to_uppercase())
                }
                name => Part::simple(format!("{}({})", quoted(name), self.arguments(args)?)),
            },
            Kind::ToEnum(input) => Part::simple(self.converted(input, expr.ty)?),
            Kind::Cast { input, is_explicit } => {
                if let (Kind::Call { name: "now", .. }, true) = (&input.kind, *is_explicit) {
                    let word = match expr.ty.oid {
                        Oid::DATE => "CURRENT_DATE",
                        Oid::TIMETZ => "CURRENT_TIME",
                        Oid::TIME => "LOCALTIME",
                        Oid::TIMESTAMP => "LOCALTIMESTAMP",
                        _ => return Part::simple(self.converted(input, expr.ty)?),
                    };
                    return Part::simple(word);
                }
                match *is_explicit || shows_casts {
                    true => Part::simple(self.converted(input, expr.ty)?),
                    false => self.part(input, false),
                }
            }
            Kind::And(parts) => self.chain(parts, " AND ", Around::And, Class::And),
            Kind::Or(parts) => self.chain(parts, " OR ", Around::Or, Class::Or),
            Kind::Not(input) => self.negated(input),
            Kind::IsNull(input) => self.test(input, "IS NULL"),
            Kind::Is(input, true) => self.test(input, "IS TRUE"),
            Kind::Is(input, false) => self.test(input, "IS FALSE"),
            Kind::IsDistinct(a, b) => {
                let (a, b) = (self.side(a, Around::Other)?, self.side(b, Around::Other)?);
                Part::new(format!("{a} IS DISTINCT FROM {b}"), Class::Test)
            }
            Kind::Case(branches, otherwise) => {
                if let [(condition, result)] = branches.as_slice()
                    && let (Kind::Call { name: "=", args, .. }, Kind::Const(Datum::Null)) =
                        (&condition.kind, &result.kind)
                    && let [a, b] = args.as_slice()
                    && same(a, otherwise)
                {
                    return Part::simple(format!("NULLIF({}, {})", enclosed(a)?, enclosed(b)?));
                }
                let inner = Self {
                    indent: self.indent + 4,
                    ..*self
                };
                let line = format!("\n{}", " ".repeat(self.indent));
                let mut text = format!("{line}CASE");
                for (condition, result) in branches {
                    let condition = inner.text(condition, Around::Nothing)?;
                    let result = inner.argument(result, Around::Nothing)?;
                    let space = space(&result);
                    text += &format!("{line}    WHEN {condition} THEN{space}{result}");
                }
                let otherwise = inner.argument(otherwise, Around::Nothing)?;
                let space = space(&otherwise);
                Part::simple(format!("{text}{line}    ELSE{space}{otherwise}{line}END"))
            }
            Kind::Coalesce(args) => Part::simple(format!("COALESCE({})", self.arguments(args)?)),
            Kind::Extreme(args, wanted) => {
                let name = if *wanted == Ordering::Greater {
                    "GREATEST"
                } else {
                    "LEAST"
                };
                Part::simple(format!("{name}({})", self.arguments(args)?))
            }
            Kind::Array(args) => Part::simple(format!("ARRAY[{}]", self.arguments(args)?)),
            Kind::Row(args) => Part::simple(format!("ROW({})", self.arguments(args)?)),
            Kind::Quantified {
                left,
                array,
                symbol,
                is_all,
                ..
            } => self.quantified(left, array, symbol, *is_all),
            Kind::Subscript { array, indexes } => {
                let array = match array.kind {
                    Kind::Column(_) => enclosed(array)?,
                    _ => format!("({})", enclosed(array)?),
                };
                let mut text = array;
                for index in indexes {
                    let bound = |bound: &Option<Expr>| bound.as_ref().map_or(Some(String::new()), enclosed);
                    text += &match index {
                        Subscript::Index(index) => format!("[{}]", enclosed(index)?),
                        Subscript::Slice(from, to) => format!("[{}:{}]", bound(from)?, bound(to)?),
                    };
                }
                Part::simple(text)
            }
        }
    }

    fn chain(&self, parts: &[Expr], word: &str, around: Around, class: Class) -> Option<Part> {
        let parts = parts.iter().map(|part| self.text(part, around));
        Part::new(parts.collect::<Option<Vec<_>>>()?.join(word), class)
    }

    fn test(&self, input: &Expr, test: &str) -> Option<Part> {
        Part::new(
            format!("{} {test}", self.argument(input, Around::Other)?),
            Class::Test,
        )
    }

    fn negated(&self, input: &Expr) -> Option<Part> {
        match &input.kind {
            Kind::IsNull(inner) => self.test(inner, "IS NOT NULL"),
            Kind::Is(inner, true) => self.test(inner, "IS NOT TRUE"),
            Kind::Is(inner, false) => self.test(inner, "IS NOT FALSE"),
            Kind::Quantified {
                left,
                array,
                symbol: "=",
                is_all: false,
                ..
            } => self.quantified(left, array, "<>", true),
            _ => Part::new(format!("NOT {}", self.text(input, Around::Not)?), Class::Not),
        }
    }

    fn quantified(&self, left: &Expr, array: &Expr, symbol: &str, is_all: bool) -> Option<Part> {
        let word = if is_all { "ALL" } else { "ANY" };
        let is_varchar = left.ty.oid == Oid::VARCHAR;
        let left = self.side(left, Around::Other)?;
        let mut array = self.argument(array, Around::Nothing)?;
        if is_varchar {
            array = match self.is_short {
                true => format!("{array}::text[]"),
                false => format!("({array})::text[]"),
            };
        }
        Part::new(format!("{left} {symbol} {word} ({array})"), Class::Quantified)
    }

    fn call(&self, name: &'static str, args: &[Expr]) -> Option<Part> {
        let is_function = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
        let enclosed = |expr: &Expr| self.argument(expr, Around::Nothing);
        match (name, args) {
            (_, [left, right]) if !is_function => {
                let left = self.side(left, Around::Operator(name, true))?;
                let right = self.side(right, Around::Operator(name, false))?;
                Part::new(format!("{left} {name} {right}"), Class::Operator(name))
            }
            (_, [input]) if !is_function => Part::new(
                format!("{name} {}", self.side(input, Around::Other)?),
                Class::Prefix,
            ),
            ("extract", [field, value]) => {
                let Kind::Const(Datum::Text(field)) = &field.kind else {
                    return None;
                };
                Part::simple(format!("EXTRACT({field} FROM {})", enclosed(value)?))
            }
            ("timezone", [zone, value]) => {
                let (zone, value) = (self.side(zone, Around::Other)?, self.side(value, Around::Other)?);
                Part::simple(format!("({value} AT TIME ZONE {zone})"))
            }
            ("btrim", [value]) => Part::simple(format!("TRIM(BOTH FROM {})", enclosed(value)?)),
            ("substring", [value, from, length @ ..]) if from.ty.oid == Oid::INT4 => {
                let mut text = format!("SUBSTRING({} FROM {}", enclosed(value)?, enclosed(from)?);
                if let [length] = length {
                    text += &format!(" FOR {}", enclosed(length)?);
                }
                Part::simple(text + ")")
            }
            _ => {
                // Those of extensions are in the schema public.
                let of_extension = extensions::FUNCTIONS.iter().any(|known| known.name == name);
                let schema = match of_extension && !super::search_path(self.env).contains(&PUBLIC) {
                    true => "public.",
                    false => "",
                };
                let args = self.arguments(args)?;
                Part::simple(format!("{schema}{}({args})", quoted(name)))
            }
        }
    }
}
