//! Lets an expression be higher than the stack can drop in one piece.

use std::ops::{Deref, DerefMut};

use meridian_sql_types::stack::Nested;

use super::{Expr, Kind};

/// A subtree that is dropped with as much stack as a whole tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Segment(Box<Expr>);

impl Expr {
    /// The same value as a [`Kind::Segment`].
    #[must_use]
    pub fn into_segment(self) -> Self {
        let ty = self.ty;
        Self::new(Kind::Segment(Segment(Box::new(self))), ty)
    }
}

impl Deref for Segment {
    type Target = Expr;

    fn deref(&self) -> &Expr {
        &self.0
    }
}

impl DerefMut for Segment {
    fn deref_mut(&mut self) -> &mut Expr {
        &mut self.0
    }
}

impl Drop for Segment {
    // Inlined, it would enlarge the frame in which every other node is dropped.
    #[inline(never)]
    fn drop(&mut self) {
        drop(Nested(Some(Expr::take(&mut self.0))));
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::Oid;

    use super::{Expr, Kind};

    #[test]
    fn segments_are_dropped_at_any_height() {
        let mut tree = Expr::boolean(true);
        for _ in 0..200 {
            for _ in 0..1_000 {
                tree = Expr::new(Kind::Not(Box::new(tree)), Oid::BOOL);
            }
            tree = tree.into_segment();
        }
        drop(tree);
    }
}
