//! The arithmetic of FETCH. Rows count from 1; position 0 is before the first one.

use meridian_sql_parser::ast::Direction;

/// The rows that a cursor passes, and where it stands afterwards.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) rows: Vec<usize>,
    pub(super) position: usize,
}

/// Moves a cursor over `count` rows.
pub(super) fn step(position: usize, count: usize, direction: Direction) -> Step {
    let end = count + 1;
    let clamped = |number: i64| usize::try_from(number).unwrap_or(0).min(end);
    let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
    let single = |position: usize| Step {
        rows: (1..end)
            .contains(&position)
            .then_some(position)
            .into_iter()
            .collect(),
        position,
    };
    match direction {
        Direction::AllForward => Step {
            rows: (position + 1..end).collect(),
            position: end,
        },
        Direction::AllBackward => Step {
            rows: (1..position).rev().collect(),
            position: 0,
        },
        Direction::By(0) => single(position),
        Direction::By(distance) => {
            let to = clamped(signed(position).saturating_add(distance));
            let rows = if distance > 0 {
                (position + 1..(to + 1).min(end)).collect()
            } else {
                (to.max(1)..position).rev().collect()
            };
            Step { rows, position: to }
        }
        Direction::Absolute(number) if number < 0 => single(clamped(signed(end).saturating_add(number))),
        Direction::Absolute(number) => single(clamped(number)),
        Direction::Relative(distance) => single(clamped(signed(position).saturating_add(distance))),
    }
}

/// The first and the last row to return, if they come after the position. This needs no count.
pub(super) fn forward(position: usize, direction: Direction) -> Option<(usize, usize)> {
    let unsigned = |number: i64| usize::try_from(number).ok();
    let (first, last) = match direction {
        Direction::AllForward => (Some(position + 1), usize::MAX),
        Direction::By(count) => (Some(position + 1), position.saturating_add(unsigned(count)?)),
        Direction::Absolute(number) => (None, unsigned(number)?),
        Direction::Relative(distance) => (None, position.saturating_add(unsigned(distance)?)),
        Direction::AllBackward => return None,
    };
    (last > position).then(|| (first.unwrap_or(last), last))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As PostgreSQL moves over five rows.
    #[test]
    fn steps() {
        let at = |position, direction| {
            let step = step(position, 5, direction);
            (step.rows, step.position)
        };
        assert_eq!(at(0, Direction::By(2)), (vec![1, 2], 2));
        assert_eq!(at(3, Direction::By(2)), (vec![4, 5], 5));
        assert_eq!(at(4, Direction::By(2)), (vec![5], 6));
        assert_eq!(at(6, Direction::By(2)), (vec![], 6));
        assert_eq!(at(6, Direction::By(-2)), (vec![5, 4], 4));
        assert_eq!(at(2, Direction::By(-2)), (vec![1], 0));
        assert_eq!(at(2, Direction::By(0)), (vec![2], 2));
        assert_eq!(at(2, Direction::AllForward), (vec![3, 4, 5], 6));
        assert_eq!(at(3, Direction::AllBackward), (vec![2, 1], 0));
        assert_eq!(at(3, Direction::Absolute(-1)), (vec![5], 5));
        assert_eq!(at(3, Direction::Absolute(9)), (vec![], 6));
        assert_eq!(at(3, Direction::Relative(-1)), (vec![2], 2));
        assert_eq!(at(0, Direction::Absolute(0)), (vec![], 0));
    }
}
