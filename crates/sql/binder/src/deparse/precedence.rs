//! Where parentheses go.

use super::{Style, append, concat, separated};

/// The precedence of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Column,
    Constant,
    /// A call or a cast.
    Atom,
    /// CASE, COALESCE and the like, which PostgreSQL does not count as calls.
    Keyword,
    /// A subquery, or a conversion of an operator's result through text. Neither needs
    /// parentheses, but as an operand it has them in the pretty form.
    Enclosed,
    /// `+` and `-`
    Sum,
    /// `*`, `/` and `%`
    Product,
    /// `||`
    Concatenation,
    /// Any other operator, or a test like IS NULL.
    Operator,
    /// ANY, ALL and COLLATE, which have parentheses even as operands of AND.
    Loose,
    Not,
    And,
    Or,
}

/// Where an expression stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// Between delimiters, as an argument does.
    Delimited,
    Left(Class),
    Right(Class),
}

/// The operand of a cast or a test.
pub(super) const OPERAND: Position = Position::Left(Class::Operator);

/// An expression as SQL, without parentheses around it.
#[derive(Clone, Debug)]
pub(super) struct Fragment {
    pub(super) text: String,
    pub(super) class: Class,
}

impl Fragment {
    pub(super) fn new(text: impl Into<String>, class: Class) -> Self {
        Self {
            text: text.into(),
            class,
        }
    }

    pub(super) fn atom(text: impl Into<String>) -> Self {
        Self::new(text, Class::Atom)
    }
}

impl Style {
    fn needs_parentheses(self, class: Class, position: Position) -> bool {
        use Class::{
            And, Atom, Column, Concatenation, Constant, Enclosed, Keyword, Not, Operator, Or, Product, Sum,
        };
        use Position::{Delimited, Left, Right};
        match (class, position) {
            (Column | Constant | Atom | Keyword, _) | (Enclosed, Delimited | Right(Not | And | Or)) => false,
            (Enclosed, _) => self == Self::Pretty,
            _ if self == Self::Parenthesized => true,
            (_, Delimited) | (Sum | Product, Left(Sum)) | (Product, Left(Product) | Right(Sum)) => false,
            (Concatenation, Left(Concatenation)) => self == Self::Pretty,
            _ if self == Self::Stored => true,
            (Sum | Product | Concatenation | Operator, Right(Not | And | Or))
            | (Not | And, Right(And | Or))
            | (Or, Right(Or)) => false,
            _ => true,
        }
    }

    /// The text with the parentheses that it needs at a position.
    pub(super) fn at(self, fragment: Fragment, position: Position) -> String {
        match self.needs_parentheses(fragment.class, position) {
            true => format!("({})", fragment.text),
            false => fragment.text,
        }
    }

    pub(super) fn delimited(self, fragment: Fragment) -> String {
        self.at(fragment, Position::Delimited)
    }

    pub(super) fn list(self, items: Vec<Fragment>) -> String {
        super::list(items.into_iter().map(|item| self.delimited(item)))
    }

    pub(super) fn call(self, name: &str, arguments: Vec<Fragment>) -> Fragment {
        Fragment::atom(format!("{name}({})", self.list(arguments)))
    }

    pub(super) fn construct(self, keyword: &str, arguments: Vec<Fragment>) -> Fragment {
        Fragment::new(self.call(keyword, arguments).text, Class::Keyword)
    }

    pub(super) fn infix(self, left: Fragment, symbol: &str, right: Fragment) -> Fragment {
        let class = match symbol {
            "+" | "-" => Class::Sum,
            "*" | "/" | "%" => Class::Product,
            "||" => Class::Concatenation,
            _ => Class::Operator,
        };
        let (mut text, right) = (
            self.at(left, Position::Left(class)),
            self.at(right, Position::Right(class)),
        );
        // A chain is not copied for each of its operators.
        text.extend([" ", symbol, " "]);
        append(&mut text, &right);
        Fragment::new(text, class)
    }

    pub(super) fn prefix(self, symbol: &str, operand: Fragment) -> Fragment {
        Fragment::new(
            concat(&[symbol, " ", &self.at(operand, OPERAND)]),
            Class::Operator,
        )
    }

    pub(super) fn postfix(self, operand: Fragment, test: &str) -> Fragment {
        Fragment::new(format!("{} {test}", self.at(operand, OPERAND)), Class::Operator)
    }

    pub(super) fn negated(self, operand: Fragment) -> Fragment {
        Fragment::new(
            concat(&["NOT ", &self.at(operand, Position::Right(Class::Not))]),
            Class::Not,
        )
    }

    /// The operands joined by AND, or else by OR.
    pub(super) fn connected(self, operands: Vec<Fragment>, is_and: bool) -> Fragment {
        if let [only] = operands.as_slice() {
            return only.clone();
        }
        let (class, word) = if is_and {
            (Class::And, " AND ")
        } else {
            (Class::Or, " OR ")
        };
        let operands = operands
            .into_iter()
            .map(|operand| self.at(operand, Position::Right(class)));
        Fragment::new(separated(operands.collect(), word), class)
    }

    pub(super) fn quantified(self, left: Fragment, symbol: &str, is_all: bool, array: Fragment) -> Fragment {
        let word = if is_all { "ALL" } else { "ANY" };
        Fragment::new(
            format!(
                "{} {symbol} {word} ({})",
                self.at(left, OPERAND),
                self.delimited(array)
            ),
            Class::Loose,
        )
    }

    pub(super) fn cast(self, operand: Fragment, type_name: &str) -> Fragment {
        let operand = self.at(operand, OPERAND);
        Fragment::atom(match self {
            Self::Parenthesized => format!("({operand})::{type_name}"),
            Self::Stored | Self::Pretty => format!("{operand}::{type_name}"),
        })
    }
}
