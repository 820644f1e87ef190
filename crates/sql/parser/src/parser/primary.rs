//! Operands: constants, columns, and everything that brackets or keywords enclose.

use meridian_sql_types::SqlResult;

use super::Parser;
use crate::ast::*;
use crate::lexer::Kind;

pub(super) fn literal(value: Literal, location: Location) -> Expr {
    Expr {
        kind: ExprKind::Literal(value),
        location,
    }
}

pub(super) fn number(digits: &str) -> Literal {
    digits
        .parse()
        .map_or_else(|_| Literal::Numeric(digits.to_owned()), Literal::Integer)
}

pub(super) fn cast(operand: Expr, type_name: TypeName) -> ExprKind {
    ExprKind::Cast {
        operand: Box::new(operand),
        type_name: Box::new(type_name),
    }
}

impl Parser<'_> {
    pub(super) fn primary(&mut self) -> SqlResult<Expr> {
        let location = self.location();
        let mut takes_indirection = self.is_legacy();
        let kind = match self.token(0).kind {
            Kind::Number => {
                let value = number(&self.token(0).value);
                self.mark_constant(self.index);
                self.advance();
                ExprKind::Literal(value)
            }
            Kind::String => ExprKind::Literal(Literal::String(self.take_value())),
            Kind::BitString => ExprKind::Literal(Literal::BitString(self.take_value())),
            Kind::Parameter => {
                takes_indirection = true;
                ExprKind::Parameter(self.take_value().parse().unwrap_or(u32::MAX))
            }
            Kind::Identifier => self.named()?,
            Kind::Keyword(_) => self.keyword_operand()?,
            _ if self.token(0).opens_query => {
                takes_indirection = true;
                ExprKind::Subquery(self.subquery()?)
            }
            _ if self.is_legacy() && self.at("[") => self.array()?.kind,
            _ => match <[Expr; 1]>::try_from(self.in_parentheses()?) {
                Ok([inner]) => return self.with_indirection(inner),
                Err(fields) => ExprKind::Row {
                    fields,
                    explicit: false,
                },
            },
        };
        takes_indirection |= matches!(kind, ExprKind::Column(_));
        let expr = Expr { kind, location };
        if takes_indirection {
            self.with_indirection(expr)
        } else {
            Ok(expr)
        }
    }

    /// `(a)`, which is on the level of its parentheses, or the fields of `(a, b)`.
    fn in_parentheses(&mut self) -> SqlResult<Vec<Expr>> {
        let fields = self.on_same_level(1, |parser| parser.tuple(Self::expr))?;
        self.deepen(usize::from(fields.len() > 1))?;
        Ok(fields)
    }

    fn keyword_operand(&mut self) -> SqlResult<ExprKind> {
        let rule: fn(&mut Self) -> SqlResult<ExprKind> = match (self.peek(0), self.peek(1)) {
            ("null", _) => |_| Ok(ExprKind::Literal(Literal::Null)),
            ("true", _) => |_| Ok(ExprKind::Literal(Literal::Boolean(true))),
            ("false", _) => |_| Ok(ExprKind::Literal(Literal::Boolean(false))),
            ("case", _) => Self::case,
            ("array", "(") => |parser| parser.subquery().map(ExprKind::ArraySubquery),
            ("array", _) => |parser| Ok(parser.array()?.kind),
            ("exists", "(") => |parser| parser.subquery().map(ExprKind::Exists),
            ("grouping", "(") => |parser| parser.tuple(Self::expr).map(ExprKind::Grouping),
            ("row", "(") => |parser| {
                parser.advance();
                Ok(ExprKind::Row {
                    fields: parser.list_until(")", Self::expr)?,
                    explicit: true,
                })
            },
            _ if self.at_typed_literal() => return self.typed_literal(),
            _ => return self.special_function()?.map_or_else(|| self.named(), Ok),
        };
        if matches!(self.peek(0), "null" | "true" | "false") {
            self.mark_constant(self.index);
        }
        self.advance();
        rule(self)
    }

    /// Whether the keyword of a type begins a literal. Otherwise it is the name of a column.
    fn at_typed_literal(&self) -> bool {
        self.at_standard_type()
            && match self.peek(1) {
                "(" | "precision" | "varying" | "character" | "char" | "without" => true,
                "with" => self.peek(2) == "time",
                _ => self.token(1).kind == Kind::String,
            }
    }

    pub(super) fn typed_literal(&mut self) -> SqlResult<ExprKind> {
        let is_interval = self.at("interval");
        if is_interval && self.is_legacy() && self.peek(1) == "(" && self.token(2).kind != Kind::Number {
            let type_name = TypeName::new(self.plain_name()?);
            return Ok(cast(self.enclosed(Self::expr)?, type_name));
        }
        let mut type_name = self.standard_type(self.is_legacy())?;
        let value = self.string_literal()?;
        if is_interval {
            self.interval_fields(&mut type_name)?;
        }
        Ok(cast(value, type_name))
    }

    fn string_literal(&mut self) -> SqlResult<Expr> {
        let location = self.location();
        Ok(literal(Literal::String(self.string()?), location))
    }

    /// A column, a call, or a literal after the name of its type.
    fn named(&mut self) -> SqlResult<ExprKind> {
        let location = self.location();
        let can_be_column = self.is_name(0) || self.is_legacy();
        let can_be_function = self.at_function_name() || self.is_legacy();
        let mut parts = vec![self.word(can_be_column || can_be_function)?.value];
        while can_be_column && self.eat(".") {
            if self.eat("*") {
                return Ok(ExprKind::Star(parts));
            }
            parts.push(self.label()?.value);
        }
        if !((self.at("(") || self.at_string()) && (can_be_function || parts.len() > 1)) {
            self.require(can_be_column)?;
            return Ok(ExprKind::Column(parts));
        }
        let name = self.qualify(parts, location)?;
        if self.at_string() {
            return Ok(cast(self.string_literal()?, TypeName::new(name)));
        }
        if name.schema.is_none()
            && name.name == "json_array"
            && matches!(self.peek(1), "select" | "with" | "values" | "table")
            && self.token(0).opens_query
        {
            return self.json_array_of_query(location);
        }
        let mut call = self.call(name)?;
        if self.at_string() {
            let is_plain = !call.distinct
                && !call.variadic
                && call.order_by.is_empty()
                && call.arguments.iter().all(|argument| argument.name.is_none());
            self.require(is_plain && !call.arguments.is_empty())?;
            for argument in &call.arguments {
                self.keep_number(&argument.value);
            }
            let modifiers = call
                .arguments
                .into_iter()
                .map(|argument| argument.value)
                .collect();
            return Ok(cast(
                self.string_literal()?,
                TypeName {
                    modifiers,
                    ..TypeName::new(call.name)
                },
            ));
        }
        self.call_clauses(&mut call)?;
        Ok(ExprKind::Call(call))
    }

    fn with_indirection(&mut self, base: Expr) -> SqlResult<Expr> {
        if !matches!(self.peek(0), "." | "[") {
            return Ok(base);
        }
        let location = self.location();
        let path = self.indirection()?;
        self.deepen(path.len())?;
        Ok(Expr {
            kind: ExprKind::Indirection {
                base: Box::new(base),
                path,
            },
            location,
        })
    }

    /// Any subscripts and fields.
    pub(super) fn indirection(&mut self) -> SqlResult<Vec<Indirection>> {
        let mut path = Vec::new();
        loop {
            if self.eat_phrase(". *") {
                path.push(Indirection::Star);
                return Ok(path);
            } else if self.eat(".") {
                path.push(Indirection::Field(self.label()?));
            } else if self.eat("[") {
                let lower = self.when(!self.at(":"), Self::expr)?;
                path.push(match (lower, self.eat(":")) {
                    (Some(index), false) => Indirection::Index(index),
                    (lower, _) => Indirection::Slice {
                        lower,
                        upper: self.when(!self.at("]"), Self::expr)?,
                    },
                });
                self.expect("]")?;
            } else {
                return Ok(path);
            }
        }
    }

    /// `[a, b]` or `[[a], [b]]`
    fn array(&mut self) -> SqlResult<Expr> {
        let location = self.location();
        self.expect("[")?;
        let elements = if self.at("[") && !self.is_legacy() {
            self.nested(1, |parser| parser.list_until("]", Self::array))?
        } else {
            self.list_until("]", Self::expr)?
        };
        Ok(Expr {
            kind: ExprKind::Array(elements),
            location,
        })
    }

    fn case(&mut self) -> SqlResult<ExprKind> {
        let operand = self.when(!self.at("when"), Self::boxed_expr)?;
        self.require(self.at("when"))?;
        let mut branches = Vec::new();
        while let Some(condition) = self.after("when", Self::expr)? {
            self.expect("then")?;
            branches.push(When {
                condition,
                result: self.expr()?,
            });
        }
        let otherwise = self.after("else", Self::boxed_expr)?;
        self.expect("end")?;
        Ok(ExprKind::Case {
            operand,
            branches,
            otherwise,
        })
    }
}
