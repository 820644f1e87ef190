//! Decides from the prefixes of some posting lists which rows can match.
//!
//! A row beyond what is known of a list may be in it. So a conjunction can be decided as far as its
//! best known list reaches, at the price of false positives, which the filter rejects.

use bytes::Bytes;

/// Up to which row something is known.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Nothing,
    Through(Bytes),
    All,
}

impl Reach {
    fn covers(&self, row: &Bytes) -> bool {
        match self {
            Self::Nothing => false,
            Self::Through(last) => row <= last,
            Self::All => true,
        }
    }
}

/// What is known of a list: all its rows within the reach.
pub(super) struct Window<'a> {
    pub(super) rows: Vec<&'a Bytes>,
    pub(super) reach: Reach,
    /// Whether no more will become known.
    pub(super) is_final: bool,
}

/// In which lists a row must be.
pub(super) enum Node {
    Anything,
    List(usize),
    AtLeast(usize, Vec<Node>),
}

impl Node {
    /// Up to here, each row that can match is in one of the windows.
    fn reach<'w>(&self, windows: &'w [Window<'_>]) -> &'w Reach {
        static ENDS: [Reach; 2] = [Reach::Nothing, Reach::All];
        let [nothing, all] = &ENDS;
        match self {
            Self::Anything | Self::AtLeast(0, _) => nothing,
            Self::List(at) => windows.get(*at).map_or(nothing, |window| &window.reach),
            Self::AtLeast(needed, parts) => {
                let mut reaches: Vec<_> = parts.iter().map(|part| part.reach(windows)).collect();
                reaches.sort_unstable();
                // Before it, too few parts are unknown to make a match by themselves.
                reaches.get(needed - 1).copied().unwrap_or(all)
            }
        }
    }

    fn matches(&self, may_have: &[bool]) -> bool {
        match self {
            Self::Anything => true,
            Self::List(at) => may_have.get(*at) != Some(&false),
            Self::AtLeast(needed, parts) => {
                parts
                    .iter()
                    .filter(|part| part.matches(may_have))
                    .take(*needed)
                    .count()
                    == *needed
            }
        }
    }
}

/// The rows that can match, in ascending order, and up to where these are all. It stops after
/// `max_unsure` rows about which further entries would tell more.
pub(super) fn candidates(root: &Node, windows: &[Window<'_>], max_unsure: usize) -> (Vec<Bytes>, Reach) {
    let reach = root.reach(windows);
    let mut entries = Vec::new();
    for (list, window) in windows.iter().enumerate() {
        let rows = window.rows.iter().take_while(|row| reach.covers(row));
        entries.extend(rows.map(|row| (*row, list)));
    }
    // A stable sort merges the runs.
    entries.sort_by_key(|(row, _)| *row);
    let mut known: Vec<_> = windows.iter().enumerate().collect();
    known.sort_unstable_by(|(_, a), (_, b)| b.reach.cmp(&a.reach));
    let mut may_have = vec![false; windows.len()];
    let set = |may_have: &mut [bool], list: usize, value: bool| {
        if let Some(slot) = may_have.get_mut(list) {
            *slot = value;
        }
    };
    let (mut found, mut is_unsure, mut unsure) = (Vec::new(), false, 0);
    for same in entries.chunk_by(|a, b| a.0 == b.0) {
        let Some(&(row, _)) = same.first() else {
            continue;
        };
        while let Some((list, window)) = known.pop_if(|(_, window)| !window.reach.covers(row)) {
            set(&mut may_have, list, true);
            is_unsure |= !window.is_final;
        }
        same.iter().for_each(|(_, list)| set(&mut may_have, *list, true));
        if root.matches(&may_have) {
            found.push(row.clone());
            unsure += usize::from(is_unsure);
        }
        same.iter().for_each(|(_, list)| set(&mut may_have, *list, false));
        if unsure > max_unsure {
            return (found, Reach::Through(row.clone()));
        }
    }
    (found, reach.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The candidates of lists, each of which is known up to a row.
    fn merged(root: &Node, lists: &[(&[u8], u8)], max_unsure: usize) -> (Vec<u8>, Reach) {
        let key = |row: &u8| Bytes::from(vec![*row]);
        let keys: Vec<Vec<Bytes>> = lists
            .iter()
            .map(|(rows, _)| rows.iter().map(key).collect())
            .collect();
        let windows = keys.iter().zip(lists).map(|(rows, (_, last))| Window {
            rows: rows.iter().collect(),
            reach: through(*last),
            is_final: false,
        });
        let (rows, reach) = candidates(root, &windows.collect::<Vec<_>>(), max_unsure);
        (rows.concat(), reach)
    }

    fn through(row: u8) -> Reach {
        Reach::Through(vec![row].into())
    }

    fn at_least(needed: usize, lists: usize) -> Node {
        Node::AtLeast(needed, (0..lists).map(Node::List).collect())
    }

    #[test]
    fn a_rare_item_carries_a_conjunction_past_a_common_one() {
        let lists: [(&[u8], u8); 2] = [(&[1, 2, 4, 5], 5), (&[2, 3, 50, 70, 90], 99)];
        assert_eq!(
            merged(&at_least(2, 2), &lists, 9),
            (vec![2, 50, 70, 90], through(99))
        );
        assert_eq!(merged(&at_least(2, 2), &lists, 1), (vec![2, 50, 70], through(70)));
    }

    #[test]
    fn a_disjunction_ends_with_its_shortest_list() {
        let lists: [(&[u8], u8); 2] = [(&[1, 5], 5), (&[1, 3, 50], 99)];
        assert_eq!(merged(&at_least(1, 2), &lists, 9), (vec![1, 3, 5], through(5)));
    }

    #[test]
    fn two_of_three_reach_as_far_as_the_second_list() {
        let lists: [(&[u8], u8); 3] = [(&[1, 2], 4), (&[2, 3, 6], 8), (&[3, 4, 7, 9], 99)];
        assert_eq!(merged(&at_least(2, 3), &lists, 9), (vec![2, 3, 6, 7], through(8)));
    }
}
