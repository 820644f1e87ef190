//! Calls of functions, and the forms with keywords that the standard has for some.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::names::built_in;
use super::primary::{cast, literal};
use crate::ast::*;
use crate::lexer::Kind;

pub(super) fn built_in_call(name: &str, arguments: Vec<Expr>, location: Location) -> Box<Call> {
    Box::new(Call::new(built_in(name, location), arguments))
}

/// A call that was written with keywords.
pub(super) fn keyword_call(name: &str, arguments: Vec<Expr>, location: Location) -> ExprKind {
    let mut call = built_in_call(name, arguments, location);
    call.sql_syntax = true;
    ExprKind::Call(call)
}

impl Parser<'_> {
    /// The parentheses after the name of a function.
    pub(super) fn call(&mut self, name: QualifiedName) -> SqlResult<Box<Call>> {
        let mut call = Box::new(Call::new(name, Vec::new()));
        let form = call.json_form().filter(|_| !self.is_legacy());
        self.expect("(")?;
        call.star = self.eat("*");
        if !call.star && !self.at(")") && !self.at("returning") {
            call.distinct = self.eat("distinct");
            let has_quantifier = call.distinct || self.eat("all");
            loop {
                call.variadic = !has_quantifier && self.eat("variadic");
                call.arguments.push(self.argument()?);
                if let Some(form) = form {
                    self.json_argument_end(form, &mut call)?;
                }
                if call.variadic || !self.eat(",") {
                    break;
                }
            }
            call.order_by = self.order_by()?;
        }
        if let Some(form) = form {
            self.json_clauses(form, &mut call)?;
        }
        self.expect(")")?;
        Ok(call)
    }

    fn at_named_argument(&self) -> bool {
        matches!(self.peek(1), "=>" | ":=") && self.at_function_name()
    }

    fn argument(&mut self) -> SqlResult<Argument> {
        let name = self.when(self.at_named_argument(), Self::label)?;
        if name.is_some() {
            self.advance();
        }
        Ok(Argument {
            name,
            value: self.expr()?,
        })
    }

    /// `[WITHIN GROUP (…)] [FILTER (…)] [OVER …]`
    pub(super) fn call_clauses(&mut self, call: &mut Call) -> SqlResult<()> {
        let location = self.location();
        if self.eat("within") {
            self.expect("group ( order by")?;
            let order_by = self.list(Self::sort_key)?;
            self.expect(")")?;
            let conflicts = [
                (!call.order_by.is_empty(), "multiple ORDER BY clauses"),
                (call.distinct, "DISTINCT"),
                (call.variadic, "VARIADIC"),
            ];
            if let Some((_, what)) = conflicts.iter().find(|(is_present, _)| *is_present)
                && !self.is_legacy()
            {
                return Err(self.syntax_error(location, &format!("cannot use {what} with WITHIN GROUP")));
            }
            (call.order_by, call.within_group) = (order_by, true);
        }
        if self.eat("filter") {
            self.expect("( where")?;
            call.filter = Some(self.expr()?);
            self.expect(")")?;
        }
        if self.eat("over") {
            call.over = Some(if self.at("(") {
                Over::Window(Box::new(self.window()?))
            } else {
                Over::Named(self.name()?)
            });
        }
        Ok(())
    }

    /// A call without further clauses, as in FROM and in the key of an index, if one comes next.
    pub(super) fn plain_call(&mut self) -> SqlResult<Option<Expr>> {
        let location = self.location();
        if let Some(kind) = self.special_function()? {
            return Ok(Some(Expr { kind, location }));
        }
        let mut ahead = 1;
        while self.peek(ahead) == "." {
            ahead += 2;
        }
        let is_call = if self.is_name(0) {
            self.peek(ahead) == "("
        } else {
            self.at_function_name()
        };
        if !is_call {
            return Ok(None);
        }
        let name = self.function_name()?;
        Ok(Some(Expr {
            kind: ExprKind::Call(self.call(name)?),
            location,
        }))
    }

    /// A function that has a syntax of its own, if one comes next.
    pub(super) fn special_function(&mut self) -> SqlResult<Option<ExprKind>> {
        let location = self.location();
        let rule: fn(&mut Self, Location) -> SqlResult<ExprKind> = match (self.peek(0), self.peek(1)) {
            ("", _) => return Ok(None),
            ("cast", _) => |parser, _| {
                parser
                    .expr_as_type()
                    .map(|(operand, type_name)| cast(operand, type_name))
            },
            ("treat", "(") => |parser, location| {
                let (operand, type_name) = parser.expr_as_type()?;
                Ok(ExprKind::Call(built_in_call(
                    &type_name.name.name,
                    vec![operand],
                    location,
                )))
            },
            ("coalesce", "(") => |parser, _| parser.list(Self::expr).map(ExprKind::Coalesce),
            ("greatest", "(") => |parser, _| parser.list(Self::expr).map(ExprKind::Greatest),
            ("least", "(") => |parser, _| parser.list(Self::expr).map(ExprKind::Least),
            ("nullif", "(") => |parser, _| {
                let left = parser.boxed_expr()?;
                parser.expect(",")?;
                Ok(ExprKind::NullIf(left, parser.boxed_expr()?))
            },
            ("collation", "for") => {
                self.advance();
                |parser, location| Ok(keyword_call("pg_collation_for", vec![parser.expr()?], location))
            }
            ("extract", "(") => Self::extract,
            ("normalize", "(") => Self::normalize,
            ("overlay", "(") => Self::overlay,
            ("position", "(") => Self::position,
            ("substring", "(") => Self::substring,
            ("trim", "(") => Self::trim,
            (name, "(") if name.starts_with("xml") && name != "xml" => return self.xml_construct().map(Some),
            ("current_schema", "(") => return Ok(None),
            _ => return self.value_function(),
        };
        self.advance();
        self.expect("(")?;
        let kind = rule(self, location)?;
        self.expect(")")?;
        Ok(Some(kind))
    }

    fn value_function(&mut self) -> SqlResult<Option<ExprKind>> {
        use ValueFunction::*;
        let timed = [CurrentTime, CurrentTimestamp, LocalTime, LocalTimestamp];
        let others = [
            CurrentDate,
            CurrentRole,
            CurrentUser,
            SessionUser,
            User,
            CurrentCatalog,
            CurrentSchema,
        ];
        let Some(function) = timed
            .into_iter()
            .chain(others)
            .find(|function| self.eat(function.name()))
        else {
            return Ok(None);
        };
        if self.is_legacy() {
            self.eat_phrase("( )");
        }
        let precision = if timed.contains(&function) {
            self.precision()?
        } else {
            None
        };
        Ok(Some(ExprKind::ValueFunction { function, precision }))
    }

    fn expr_as_type(&mut self) -> SqlResult<(Expr, TypeName)> {
        let operand = self.expr()?;
        self.expect("as")?;
        Ok((operand, self.type_name()?))
    }

    fn extract(&mut self, location: Location) -> SqlResult<ExprKind> {
        let is_field = matches!(self.token(0).kind, Kind::Identifier | Kind::String)
            || matches!(
                self.peek(0),
                "year" | "month" | "day" | "hour" | "minute" | "second"
            );
        self.mark_constant(self.index);
        let field = self.word(is_field)?;
        self.expect("from")?;
        let field = literal(Literal::String(field.value), field.location);
        Ok(keyword_call("extract", vec![field, self.expr()?], location))
    }

    pub(super) fn normal_form(&mut self) -> SqlResult<Expr> {
        let form = self.word(matches!(self.peek(0), "nfc" | "nfd" | "nfkc" | "nfkd"))?;
        Ok(literal(
            Literal::String(form.value.to_ascii_uppercase()),
            form.location,
        ))
    }

    fn normalize(&mut self, location: Location) -> SqlResult<ExprKind> {
        let mut arguments = vec![self.expr()?];
        arguments.extend(self.after(",", Self::normal_form)?);
        Ok(keyword_call("normalize", arguments, location))
    }

    fn position(&mut self, location: Location) -> SqlResult<ExprKind> {
        let needle = self.restricted_expr()?;
        if self.is_legacy() && self.at(",") {
            return self.ordinary_call("position", Some(needle), location);
        }
        self.expect("in")?;
        Ok(keyword_call(
            "position",
            vec![self.restricted_expr()?, needle],
            location,
        ))
    }

    /// The first argument of a function that can be called with keywords or with commas.
    fn first_positional(&mut self) -> SqlResult<Option<Expr>> {
        self.when(!self.at(")") && !self.at_named_argument(), Self::expr)
    }

    /// The form of such a function with commas.
    fn ordinary_call(&mut self, name: &str, first: Option<Expr>, location: Location) -> SqlResult<ExprKind> {
        let has_more = if first.is_some() {
            self.eat(",")
        } else {
            !self.at(")")
        };
        let mut call = Call::new(
            QualifiedName {
                location,
                ..QualifiedName::new(None, name)
            },
            Vec::from_iter(first),
        );
        if has_more {
            call.arguments.extend(self.list(Self::argument)?);
        }
        Ok(ExprKind::Call(Box::new(call)))
    }

    fn overlay(&mut self, location: Location) -> SqlResult<ExprKind> {
        let mut arguments = match self.first_positional()? {
            Some(first) if self.eat("placing") => vec![first, self.expr()?],
            first => return self.ordinary_call("overlay", first, location),
        };
        self.expect("from")?;
        arguments.push(self.expr()?);
        arguments.extend(self.after("for", Self::expr)?);
        Ok(keyword_call("overlay", arguments, location))
    }

    fn substring(&mut self, location: Location) -> SqlResult<ExprKind> {
        let mut arguments = match self.first_positional()? {
            Some(first) if matches!(self.peek(0), "from" | "for" | "similar") => vec![first],
            first => return self.ordinary_call("substring", first, location),
        };
        let (keyword_location, keyword) = (self.location(), self.advance());
        let second = self.expr()?;
        if keyword == "from" {
            arguments.push(second);
            arguments.extend(self.after("for", Self::expr)?);
        } else if keyword == "similar" {
            self.expect("escape")?;
            arguments.extend([second, self.expr()?]);
        } else if self.eat("from") {
            arguments.extend([self.expr()?, second]);
        } else {
            // The cast keeps the length from being taken for a pattern.
            let kind = cast(second, TypeName::new(built_in("int4", keyword_location)));
            arguments.extend([
                literal(Literal::Integer(1), self.location()),
                Expr {
                    kind,
                    location: keyword_location,
                },
            ]);
        }
        Ok(keyword_call("substring", arguments, location))
    }

    fn trim(&mut self, location: Location) -> SqlResult<ExprKind> {
        let name = self.choice(&[("leading", "ltrim"), ("trailing", "rtrim"), ("both", "btrim")]);
        let first = self.when(!self.at("from"), Self::expr)?;
        let mut arguments = self.list_after("from", Self::expr)?;
        arguments.extend(first);
        arguments.extend(self.list_after(",", Self::expr)?);
        Ok(keyword_call(name.unwrap_or("btrim"), arguments, location))
    }
}
