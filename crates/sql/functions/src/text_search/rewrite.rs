//! `ts_rewrite`: replaces a part of a query, in whatever order it has the operands of `&` and `|`.

use std::cell::Cell;
use std::cmp::{Ordering, Reverse};

use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::text_search::checksum;
use meridian_sql_types::types::text_search::query::{Connective, Lexeme, Node, Query, Tree};
use meridian_sql_types::{SqlError, SqlResult};

/// The maximum depth of a [`Term`], which is compared and dropped by recursion.
const MAX_DEPTH: usize = 500;

/// A query whose chains of `&` and `|` are lists. Operands are listed from right to left.
#[derive(Clone)]
enum Term {
    Lexeme(Lexeme),
    /// `None` is `!`.
    Operator(Option<Connective>, Vec<Term>),
}

impl Term {
    /// `is_normal`: chains become sorted lists. Otherwise the query keeps its shape.
    fn of(tree: Tree<'_>, is_normal: bool, depth: usize) -> SqlResult<Self> {
        if depth > MAX_DEPTH {
            return Err(
                SqlError::new(state::STATEMENT_TOO_COMPLEX, "tsquery is nested too deeply")
                    .hint(format!("At most {MAX_DEPTH} levels can be rewritten.")),
            );
        }
        let (connective, mut pending) = match tree.node() {
            Node::Lexeme(lexeme) => return Ok(Self::Lexeme(lexeme.clone())),
            Node::Not(operand) => (None, vec![operand]),
            Node::Binary(left, connective, right) => (Some(connective), vec![left, right]),
        };
        let is_list = is_normal && matches!(connective, Some(Connective::And | Connective::Or));
        let mut operands = Vec::new();
        while let Some(next) = pending.pop() {
            match next.node() {
                Node::Binary(left, inner, right) if is_list && Some(inner) == connective => {
                    pending.extend([left, right])
                }
                _ => operands.push(with_stack(|| Self::of(next, is_normal, depth + 1))?),
            }
        }
        if is_list {
            operands.sort_by(Self::compare);
        }
        Ok(Self::Operator(connective, operands))
    }

    /// With the operands of `&` and `|` in order, on all levels.
    fn sorted(self) -> Self {
        let Self::Operator(connective, operands) = self else {
            return self;
        };
        let mut operands: Vec<Self> = operands
            .into_iter()
            .map(|operand| with_stack(|| operand.sorted()))
            .collect();
        if matches!(connective, Some(Connective::And | Connective::Or)) {
            operands.sort_by(Self::compare);
        }
        Self::Operator(connective, operands)
    }

    /// The order of `tsquery`, in which weights do not count.
    fn compare(&self, other: &Self) -> Ordering {
        let key = |lexeme: &Lexeme| Reverse(checksum(lexeme.text.as_bytes()).cast_signed());
        let rank = |connective: &Option<Connective>| match connective {
            Some(Connective::FollowedBy(_)) => 0,
            Some(Connective::Or) => 1,
            Some(Connective::And) => 2,
            None => 3,
        };
        match (self, other) {
            (Self::Lexeme(a), Self::Lexeme(b)) => (key(a), &a.text).cmp(&(key(b), &b.text)),
            (Self::Lexeme(_), Self::Operator(..)) => Ordering::Greater,
            (Self::Operator(..), Self::Lexeme(_)) => Ordering::Less,
            (Self::Operator(a, left), Self::Operator(b, right)) => {
                let mut orders = left.iter().zip(right).map(|(a, b)| with_stack(|| a.compare(b)));
                (rank(a), right.len())
                    .cmp(&(rank(b), left.len()))
                    .then_with(|| orders.find(|order| order.is_ne()).unwrap_or(b.cmp(a)))
            }
        }
    }

    fn into_query(self) -> SqlResult<Query> {
        let (connective, operands) = match self {
            Self::Lexeme(lexeme) => return Query::lexeme(lexeme),
            Self::Operator(connective, operands) => (connective, operands),
        };
        let operands = operands
            .into_iter()
            .map(|operand| with_stack(|| operand.into_query()));
        let mut operands = operands.collect::<SqlResult<Vec<_>>>()?;
        let Some(connective) = connective else {
            return operands.pop().unwrap_or_default().negated();
        };
        // This is how PostgreSQL makes pairs of a list.
        while operands.len() > 1 {
            let left = operands.swap_remove(1);
            operands[0] = left.join(connective, std::mem::take(&mut operands[0]))?;
        }
        Ok(operands.pop().unwrap_or_default())
    }
}

struct Rule {
    target: Term,
    substitute: Option<Term>,
    /// The nodes of `substitute`.
    size: usize,
    /// The nodes of all its copies so far.
    copied: Cell<usize>,
}

impl Rule {
    /// A copy of the substitute, unless the copies alone make the result too large.
    fn copy(&self) -> SqlResult<Option<Term>> {
        self.copied.set(self.copied.get() + self.size);
        Query::check_length(self.copied.get())?;
        Ok(self.substitute.clone())
    }

    /// The term after the replacement; `None` if nothing is left of it.
    fn apply(&self, term: Term) -> SqlResult<Option<Term>> {
        if term.compare(&self.target).is_eq() {
            return self.copy();
        }
        let Term::Operator(connective, mut operands) = term else {
            return Ok(Some(term));
        };
        let is_replaced = self.remove_target(connective, &mut operands);
        // What is put in is not searched again.
        let mut marked: Vec<(Term, bool)> = operands.into_iter().map(|operand| (operand, false)).collect();
        if is_replaced {
            marked.extend(self.copy()?.map(|substitute| (substitute.sorted(), true)));
            marked.sort_by(|a, b| a.0.compare(&b.0));
        }
        let mut kept = Vec::new();
        for (operand, is_new) in marked {
            kept.extend(if is_new {
                Some(operand)
            } else {
                with_stack(|| self.apply(operand))?
            });
        }
        Ok(match kept.len() {
            0 => None,
            1 if connective.is_some() => kept.pop(),
            _ => Some(Term::Operator(connective, kept)),
        })
    }

    /// Removes the operands of the target from a longer list with the same operator, if it has all.
    fn remove_target(&self, connective: Option<Connective>, operands: &mut Vec<Term>) -> bool {
        let wanted = match &self.target {
            Term::Operator(own, wanted) if *own == connective && wanted.len() < operands.len() => wanted,
            _ => return false,
        };
        let mut wanted = wanted.iter().peekable();
        let is_wanted = |operand: &Term| wanted.next_if(|next| next.compare(operand).is_eq()).is_some();
        let mut marks = operands.iter().map(is_wanted).collect::<Vec<_>>().into_iter();
        let has_all = wanted.peek().is_none();
        operands.retain(|_| !has_all || marks.next() != Some(true));
        has_all
    }
}

/// The query with the substitute in place of each occurrence of the target.
pub fn replace(query: Query, target: &Query, substitute: &Query) -> SqlResult<Query> {
    let (Some(root), Some(wanted)) = (query.root(), target.root()) else {
        return Ok(query);
    };
    let rule = Rule {
        target: Term::of(wanted, true, 0)?,
        substitute: substitute
            .root()
            .map(|root| Term::of(root, false, 0))
            .transpose()?,
        size: substitute.len(),
        copied: Cell::new(0),
    };
    rule.apply(Term::of(root, true, 0)?)?
        .map_or(Ok(Query::default()), Term::into_query)
}
