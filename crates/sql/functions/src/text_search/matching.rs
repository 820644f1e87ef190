//! Whether a document matches a query.

use meridian_sql_types::interrupt::{Pace, tick};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::types::text_search::query::{Connective, Lexeme, Node, Tree};
use meridian_sql_types::types::text_search::vector::{Entry, Position};

/// Where the lexemes of a query occur.
pub trait Document {
    /// Whether a lexeme occurs.
    fn has(&self, lexeme: &Lexeme) -> bool;
    /// Its positions; `None` if it occurs and they are not known.
    fn places(&self, lexeme: &Lexeme) -> Option<Vec<usize>>;
}

/// The entries of a `tsvector` that an operand names, whatever their weights.
pub fn named<'a, 'b>(entries: &'a [Entry<'b>], lexeme: &Lexeme) -> &'a [Entry<'b>] {
    let rest = &entries[entries.partition_point(|entry| entry.lexeme < lexeme.text.as_str())..];
    &rest[..rest.partition_point(|entry| lexeme.matches(entry.lexeme))]
}

impl Document for Vec<Entry<'_>> {
    fn has(&self, lexeme: &Lexeme) -> bool {
        let fits =
            |entry: &Entry<'_>| entry.is_stripped() || entry.positions().any(|at| lexeme.takes(at.weight()));
        named(self, lexeme).iter().paced().any(fits)
    }

    fn places(&self, lexeme: &Lexeme) -> Option<Vec<usize>> {
        let found = named(self, lexeme);
        let positions = found.iter().flat_map(|entry| entry.positions()).paced();
        let places = positions
            .filter(|at| lexeme.takes(at.weight()))
            .map(Position::place);
        found
            .iter()
            .all(|entry| !entry.is_stripped())
            .then(|| places.collect())
    }
}

/// Whether a document matches. A phrase does not match where the positions are unknown.
pub fn matches(tree: Tree<'_>, document: &dyn Document) -> bool {
    with_stack(|| match tree.node() {
        Node::Lexeme(lexeme) => document.has(lexeme),
        Node::Not(operand) => !matches(operand, document),
        Node::Binary(left, Connective::And, right) => matches(left, document) && matches(right, document),
        Node::Binary(left, Connective::Or, right) => matches(left, document) || matches(right, document),
        Node::Binary(_, Connective::FollowedBy(_), _) => {
            spans(tree, document).is_some_and(|found| !found.is_empty())
        }
    })
}

/// Where a part of a phrase matches.
#[derive(Default)]
struct Spans {
    /// The positions of the last words, in ascending order.
    ends: Vec<usize>,
    /// Whether it matches everywhere else instead.
    is_inverted: bool,
    /// The distance from the first word to the last.
    width: usize,
}

impl Spans {
    fn is_empty(&self) -> bool {
        self.ends.is_empty() && !self.is_inverted
    }

    /// Whether it matches at a position, once it is moved to the right.
    fn contains(&self, place: usize, shift: usize) -> bool {
        tick(8);
        let is_listed = place
            .checked_sub(shift)
            .is_some_and(|end| self.ends.binary_search(&end).is_ok());
        is_listed != self.is_inverted
    }
}

/// `None`: it depends on positions that are unknown.
fn spans(tree: Tree<'_>, document: &dyn Document) -> Option<Spans> {
    let (left, connective, right) = match tree.node() {
        Node::Lexeme(lexeme) => {
            let mut ends = document.places(lexeme)?;
            ends.sort_unstable();
            ends.dedup();
            return Some(Spans {
                ends,
                ..Spans::default()
            });
        }
        Node::Not(operand) => {
            let mut found = with_stack(|| spans(operand, document))?;
            found.is_inverted ^= true;
            return Some(found);
        }
        Node::Binary(left, connective, right) => (left, connective, right),
    };
    let is_or = connective == Connective::Or;
    let decides = |side: &Option<Spans>| !is_or && side.as_ref().is_some_and(Spans::is_empty);
    let left = with_stack(|| spans(left, document));
    if decides(&left) {
        return Some(Spans::default());
    }
    let right = with_stack(|| spans(right, document));
    if decides(&right) {
        return Some(Spans::default());
    }
    let (left, right) = (left?, right?);
    let widths = [&left, &right].map(|side| if side.is_empty() { 0 } else { side.width });
    // The operands of `&` and `|` begin at the same word.
    let (width, shifts) = match (connective, widths[0].max(widths[1])) {
        (Connective::FollowedBy(distance), _) => {
            let shift = usize::from(distance) + widths[1];
            (widths[0] + shift, [shift, 0])
        }
        (Connective::And | Connective::Or, widest) => (widest, widths.map(|width| widest - width)),
    };
    let combine = |a: bool, b: bool| if is_or { a || b } else { a && b };
    let is_inverted = combine(left.is_inverted, right.is_inverted);
    let candidates = [&left, &right].into_iter().zip(shifts);
    let mut ends: Vec<usize> = candidates
        .flat_map(|(side, shift)| side.ends.iter().map(move |end| end + shift))
        .filter(|end| combine(left.contains(*end, shifts[0]), right.contains(*end, shifts[1])) != is_inverted)
        .collect();
    ends.sort_unstable();
    ends.dedup();
    Some(Spans {
        ends,
        is_inverted,
        width,
    })
}
