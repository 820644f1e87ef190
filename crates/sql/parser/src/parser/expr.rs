//! Operators, by precedence climbing.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::calls::{built_in_call, keyword_call};
use super::primary::{cast, number};
use crate::ast::*;
use crate::lexer::{Kind, Lexer};

/// From the loosest binding to the tightest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Lowest,
    Or,
    And,
    Not,
    Is,
    Comparison,
    /// `BETWEEN`, `IN`, `LIKE`, `ILIKE` and `SIMILAR`
    Pattern,
    /// Every operator that has no level of its own.
    Other,
    Sum,
    Product,
    Power,
    TimeZone,
    Collate,
    Sign,
    Cast,
}

/// Which operators an expression can have outside of parentheses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operators {
    All,
    /// Hardly any keywords, because those belong to what follows: `DEFAULT 1 NOT NULL`,
    /// `BETWEEN 1 AND 2`, `POSITION(a IN b)`.
    Restricted,
}

fn symbol_precedence(symbol: &str) -> Precedence {
    match symbol {
        "=" | "<" | ">" | "<=" | ">=" | "<>" => Precedence::Comparison,
        "+" | "-" => Precedence::Sum,
        "*" | "/" | "%" => Precedence::Product,
        "^" => Precedence::Power,
        _ => Precedence::Other,
    }
}

/// The length of the operator with which a text begins, if `OPERATOR(…)` can take its place without
/// a change of precedence.
pub fn qualifiable_operator_length(text: &str) -> Option<usize> {
    let mut lexer = Lexer::new(text, crate::Options::default());
    let mut token = lexer.token().ok()?;
    if token.symbol == "operator" {
        while token.symbol != ")" {
            token = lexer.token().ok().filter(|next| next.kind != Kind::End)?;
        }
    } else if token.kind != Kind::Operator || symbol_precedence(token.symbol) != Precedence::Other {
        return None;
    }
    Some(token.end as usize)
}

impl Parser<'_> {
    pub(crate) fn expr(&mut self) -> SqlResult<Expr> {
        self.expr_above(Precedence::Lowest, Operators::All)
    }

    pub(super) fn boxed_expr(&mut self) -> SqlResult<Box<Expr>> {
        self.expr().map(Box::new)
    }

    pub(super) fn restricted_expr(&mut self) -> SqlResult<Expr> {
        if self.is_legacy() {
            return self.expr_above(Precedence::Pattern, Operators::All);
        }
        self.expr_above(Precedence::Lowest, Operators::Restricted)
    }

    /// An expression whose operators all bind more tightly than `floor`.
    fn expr_above(&mut self, floor: Precedence, operators: Operators) -> SqlResult<Expr> {
        self.nested(1, |parser| {
            let first = parser.index;
            let mut left = parser.prefixed(operators)?;
            parser.note_operation(&left, first, first);
            loop {
                let precedence = parser.next_precedence(operators);
                if precedence <= floor || floor == Precedence::Lowest && parser.at_operator_as_label() {
                    return Ok(left);
                }
                let operator = parser.index;
                left = parser.infix(left, precedence, operators)?;
                parser.note_operation(&left, first, operator);
            }
        })
    }

    /// Whether the next keyword names an output column, as in `SELECT 1 and FROM t`.
    fn at_operator_as_label(&mut self) -> bool {
        self.valid_until(1);
        self.at_bare_label() && (self.peek(1) == "," || self.ends_select_list(1))
    }

    /// The precedence of the next token as an infix or postfix operator.
    fn next_precedence(&self, operators: Operators) -> Precedence {
        let symbol = self.peek(0);
        match self.token(0).kind {
            Kind::Operator if self.is_legacy() && symbol.trim_start_matches('!').starts_with('~') => {
                Precedence::Comparison
            }
            Kind::Operator => symbol_precedence(symbol),
            Kind::Punctuation if symbol == "::" => Precedence::Cast,
            Kind::Keyword(_) => match symbol {
                "operator" if self.is_legacy() => Precedence::Pattern,
                "operator" => Precedence::Other,
                "is" => Precedence::Is,
                _ if operators == Operators::Restricted => Precedence::Lowest,
                "or" => Precedence::Or,
                "and" => Precedence::And,
                "isnull" | "notnull" => Precedence::Is,
                "between" | "in" | "like" | "ilike" => Precedence::Pattern,
                "similar" if self.peek(1) == "to" => Precedence::Pattern,
                "not" if matches!(self.peek(1), "between" | "in" | "like" | "ilike" | "similar") => {
                    Precedence::Pattern
                }
                "at" => Precedence::TimeZone,
                "collate" => Precedence::Collate,
                _ => Precedence::Lowest,
            },
            _ => Precedence::Lowest,
        }
    }

    /// An operand with its prefix operators.
    fn prefixed(&mut self, operators: Operators) -> SqlResult<Expr> {
        let location = self.location();
        let is_full = operators == Operators::All;
        let kind = if self.at_operator() {
            let floor = match symbol_precedence(self.peek(0)) {
                Precedence::Sum => Precedence::Sign,
                Precedence::Other if self.is_legacy() => Precedence::Sum,
                Precedence::Other => Precedence::Other,
                _ => return Err(self.unexpected()),
            };
            let (symbol, sign) = (self.peek(0), self.index);
            let is_negative = symbol == "-" && self.token(1).kind == Kind::Number;
            let operator = self.operator()?;
            let operand = self.expr_above(floor, operators)?;
            if is_negative && self.index == sign + 2 {
                self.mark_constant(sign);
            }
            match (symbol, &operand.kind) {
                ("-", ExprKind::Literal(Literal::Integer(value))) => negated_number(&value.to_string()),
                ("-", ExprKind::Literal(Literal::Numeric(digits))) => negated_number(digits),
                ("+", _) if self.is_legacy() => return Ok(operand),
                _ => ExprKind::Unary {
                    operator,
                    operand: Box::new(operand),
                },
            }
        } else if is_full && self.eat("not") {
            let is_operand = self.is_legacy() && self.at("exists");
            let floor = if is_operand {
                Precedence::Cast
            } else {
                Precedence::Not
            };
            ExprKind::Not(Box::new(self.expr_above(floor, operators)?))
        } else if is_full && !self.is_legacy() && self.eat("default") {
            ExprKind::Default
        } else {
            let operand = self.primary()?;
            return if is_full && self.at("overlaps") {
                self.overlaps(operand)
            } else {
                Ok(operand)
            };
        };
        Ok(Expr { kind, location })
    }

    pub(super) fn at_operator(&self) -> bool {
        self.token(0).kind == Kind::Operator || self.at("operator") && self.peek(1) == "("
    }

    /// `+` or `OPERATOR(schema.+)`
    pub(super) fn operator(&mut self) -> SqlResult<Operator> {
        if self.eat("operator") {
            return self.enclosed(Self::operator_name);
        }
        self.require(self.token(0).kind == Kind::Operator)?;
        Ok(Operator::new(self.advance()))
    }

    /// `[schema.]+`
    pub(super) fn operator_name(&mut self) -> SqlResult<Operator> {
        let location = self.location();
        let mut parts = Vec::new();
        while self.token(0).kind != Kind::Operator {
            parts.push(self.name()?.value);
            self.expect(".")?;
        }
        parts.push(self.take_value());
        let name = self.qualify(parts, location)?;
        if name.database.is_some() {
            self.unsupported = Some("an operator with the name of a database");
        }
        Ok(Operator {
            schema: name.schema.filter(|_| !self.is_legacy()),
            name: name.name,
        })
    }

    fn infix(&mut self, left: Expr, precedence: Precedence, operators: Operators) -> SqlResult<Expr> {
        let location = self.location();
        match precedence {
            Precedence::Or | Precedence::And | Precedence::Other | Precedence::Sum | Precedence::Product => {
                self.deepen_by(self.link_weight)?;
            }
            _ => self.deepen(1)?,
        }
        let kind = match precedence {
            Precedence::Or | Precedence::And => self.connective(left, precedence)?,
            Precedence::Is => self.is_test(left, operators)?,
            Precedence::Pattern if !self.at("operator") => self.predicate(Box::new(left))?,
            Precedence::TimeZone if self.eat_phrase("at local") => {
                keyword_call("timezone", vec![left], location)
            }
            Precedence::TimeZone => {
                self.expect("at time zone")?;
                keyword_call(
                    "timezone",
                    vec![self.expr_above(precedence, operators)?, left],
                    location,
                )
            }
            Precedence::Collate => {
                self.advance();
                let collation = Box::new(self.qualified_name()?);
                if self.is_legacy() {
                    return Ok(left);
                }
                ExprKind::Collate {
                    operand: Box::new(left),
                    collation,
                }
            }
            Precedence::Cast => {
                self.advance();
                cast(left, self.type_name()?)
            }
            _ => {
                let (left, operator) = (Box::new(left), self.operator()?);
                if operators == Operators::All && self.at_quantifier() {
                    self.quantified(left, operator)?
                } else {
                    ExprKind::Binary {
                        left,
                        operator,
                        right: self.right_operand(precedence, operators)?,
                    }
                }
            }
        };
        Ok(Expr { kind, location })
    }

    /// The last operand of an operator. Comparisons are non-associative: `a < b < c` is an error.
    fn right_operand(&mut self, precedence: Precedence, operators: Operators) -> SqlResult<Box<Expr>> {
        let operand = self.expr_above(precedence, operators)?;
        self.require(
            precedence > Precedence::Pattern
                || self.next_precedence(operators) != precedence
                || self.is_legacy(),
        )?;
        Ok(Box::new(operand))
    }

    /// A whole chain of AND or of OR.
    fn connective(&mut self, left: Expr, precedence: Precedence) -> SqlResult<ExprKind> {
        let symbol = self.advance();
        let mut operands = match (left.kind, symbol) {
            (ExprKind::And(operands), "and") | (ExprKind::Or(operands), "or") => operands,
            (kind, _) => vec![Expr {
                kind,
                location: left.location,
            }],
        };
        loop {
            operands.push(self.expr_above(precedence, Operators::All)?);
            if !self.at(symbol) || self.at_operator_as_label() {
                return Ok(if symbol == "and" {
                    ExprKind::And(operands)
                } else {
                    ExprKind::Or(operands)
                });
            }
            self.advance();
        }
    }

    fn is_test(&mut self, operand: Expr, operators: Operators) -> SqlResult<ExprKind> {
        let location = self.location();
        let first = self.advance();
        if first != "is" {
            return Ok(ExprKind::Is {
                operand: Box::new(operand),
                negated: first == "notnull",
                test: IsTest::Null,
            });
        }
        let negated = self.eat("not");
        if self.eat_phrase("distinct from") {
            let right = self.right_operand(Precedence::Is, operators)?;
            return Ok(ExprKind::IsDistinct {
                left: Box::new(operand),
                negated,
                right,
            });
        }
        let keyword = self.location();
        if self.eat("document") {
            let kind = keyword_call("is_document", vec![operand], location);
            return Ok(negated_if(negated, kind, keyword));
        }
        self.require(operators == Operators::All)?;
        let tests = [
            ("null", IsTest::Null),
            ("true", IsTest::True),
            ("false", IsTest::False),
            ("unknown", IsTest::Unknown),
        ];
        if let Some(test) = self.choice(&tests) {
            return Ok(ExprKind::Is {
                operand: Box::new(operand),
                negated,
                test,
            });
        }
        if self.eat_words("json") {
            return Ok(self.is_json(operand, negated, location));
        }
        let mut arguments = vec![operand];
        arguments.extend(self.when(!self.at("normalized"), Self::normal_form)?);
        let last = self.location();
        self.expect("normalized")?;
        let kind = keyword_call("is_normalized", arguments, location);
        Ok(negated_if(negated, kind, last))
    }

    /// `[NOT] BETWEEN`, `IN`, `LIKE`, `ILIKE` or `SIMILAR TO`
    fn predicate(&mut self, operand: Box<Expr>) -> SqlResult<ExprKind> {
        let negated = self.eat("not");
        Ok(match self.advance() {
            "between" => {
                let symmetric = !self.eat("asymmetric") && self.eat("symmetric");
                let low = Box::new(match self.is_legacy() {
                    true => self.expr_above(Precedence::And, Operators::All)?,
                    false => self.restricted_expr()?,
                });
                self.expect("and")?;
                let high = self.right_operand(Precedence::Pattern, Operators::All)?;
                ExprKind::Between {
                    operand,
                    negated,
                    symmetric,
                    low,
                    high,
                }
            }
            "in" if self.token(0).opens_query => ExprKind::InSubquery {
                operand,
                negated,
                query: self.subquery()?,
            },
            "in" => ExprKind::InList {
                operand,
                negated,
                list: self.tuple(Self::expr)?,
            },
            "like" => self.pattern_match(operand, negated, "~~")?,
            "ilike" => self.pattern_match(operand, negated, "~~*")?,
            _ => self.pattern_match(operand, negated, "~")?,
        })
    }

    fn pattern_match(&mut self, left: Box<Expr>, negated: bool, symbol: &str) -> SqlResult<ExprKind> {
        let operator = Operator::new(if negated {
            format!("!{symbol}")
        } else {
            symbol.to_owned()
        });
        let mut conversion = None;
        if symbol == "~" {
            conversion = Some(("similar_to_escape", self.location()));
            self.expect("to")?;
        } else if self.at_quantifier() {
            return self.quantified(left, operator);
        }
        let mut right = self.right_operand(Precedence::Pattern, Operators::All)?;
        if self.at("escape") {
            conversion = conversion.or(Some(("like_escape", self.location())));
        }
        if let Some((function, location)) = conversion {
            let mut arguments = vec![*right];
            if self.eat("escape") {
                arguments.push(*self.right_operand(Precedence::Pattern, Operators::All)?);
            }
            let kind = ExprKind::Call(built_in_call(function, arguments, location));
            right = Box::new(Expr { kind, location });
        }
        Ok(ExprKind::Binary {
            left,
            operator,
            right,
        })
    }

    fn at_quantifier(&self) -> bool {
        matches!(self.peek(0), "any" | "some" | "all")
    }

    fn quantified(&mut self, left: Box<Expr>, operator: Operator) -> SqlResult<ExprKind> {
        let quantifier = if self.advance() == "all" {
            Quantifier::All
        } else {
            Quantifier::Any
        };
        Ok(if self.token(0).opens_query {
            ExprKind::QuantifiedSubquery {
                left,
                operator,
                quantifier,
                query: self.subquery()?,
            }
        } else {
            ExprKind::QuantifiedArray {
                left,
                operator,
                quantifier,
                array: self.enclosed(Self::boxed_expr)?,
            }
        })
    }

    fn overlaps(&mut self, left: Expr) -> SqlResult<Expr> {
        let location = self.location();
        let mut arguments = self.period(left, "left")?;
        self.advance();
        self.require(self.at("(") || self.at("row"))?;
        let right = self.primary()?;
        arguments.extend(self.period(right, "right")?);
        Ok(Expr {
            kind: keyword_call("overlaps", arguments, location),
            location,
        })
    }

    fn period(&self, row: Expr, side: &str) -> SqlResult<Vec<Expr>> {
        match row.kind {
            ExprKind::Row { fields, .. } if fields.len() == 2 => Ok(fields),
            ExprKind::Row { .. } => {
                let message = format!("wrong number of parameters on {side} side of OVERLAPS expression");
                Err(self.syntax_error(row.location, &message))
            }
            _ => Err(self.unexpected()),
        }
    }
}

/// The sign belongs to the literal, because the smallest integers have no positive counterpart.
fn negated_number(digits: &str) -> ExprKind {
    ExprKind::Literal(match digits.strip_prefix('-') {
        Some(positive) => number(positive),
        None => number(&format!("-{digits}")),
    })
}

/// A test, or its negation. `location` is that of the test within the negation.
pub(super) fn negated_if(negated: bool, kind: ExprKind, location: Location) -> ExprKind {
    match negated {
        true => ExprKind::Not(Box::new(Expr { kind, location })),
        false => kind,
    }
}
