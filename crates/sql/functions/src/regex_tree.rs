//! Regular expressions as trees, and how the crate `regex` writes them.

use super::regex_syntax::Options;
use meridian_sql_types::interrupt::tick;

/// Whether a quantifier is greedy or non-greedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greed {
    /// As much as possible.
    Greedy,
    /// As little as possible.
    Lazy,
}

/// A part of an expression.
#[derive(Debug)]
pub enum Node {
    /// This character.
    Literal(char),
    /// This ASCII letter in either case.
    Letter(char),
    /// A class or an assertion, in the syntax of the crate.
    Translated(String),
    /// A part in parentheses.
    Group {
        /// From 1, if its match is returned.
        number: Option<usize>,
        inner: Box<Node>,
    },
    /// What a group has matched.
    BackReference(usize),
    /// Lookahead or lookbehind.
    Around {
        inner: Box<Node>,
        is_behind: bool,
        is_negated: bool,
    },
    /// A concatenation.
    Sequence(Vec<Node>),
    /// An alternation.
    Alternatives(Vec<Node>),
    /// A part with a quantifier.
    Repeat {
        inner: Box<Node>,
        least: u32,
        most: Option<u32>,
        /// `None` for a fixed count, such as `{3}`.
        greed: Option<Greed>,
    },
}

/// A translated expression.
#[derive(Debug)]
pub struct Translated {
    /// All of it.
    pub root: Node,
    /// How it is matched; options at its beginning are included.
    pub options: Options,
    /// The number of groups that capture.
    pub groups: usize,
}

impl Translated {
    /// Whether case is ignored by the rules of Unicode.
    pub fn folds_case(&self) -> bool {
        self.options.ignores_case && !self.options.is_ascii
    }
}

impl Node {
    /// The parts in it that consume text.
    fn parts(&self) -> &[Self] {
        match self {
            Self::Group { inner, .. } | Self::Repeat { inner, .. } => std::slice::from_ref(inner),
            Self::Sequence(nodes) | Self::Alternatives(nodes) => nodes,
            _ => &[],
        }
    }

    /// Whether it, or a part in it, passes a test.
    pub fn any(&self, test: &dyn Fn(&Self) -> bool) -> bool {
        tick(2);
        test(self) || self.parts().iter().any(|part| part.any(test))
    }

    /// The greediness of the part: that of its first quantifier. An alternation is greedy.
    pub fn greed(&self) -> Option<Greed> {
        tick(2);
        match self {
            Self::Repeat { most: Some(0), .. } => None,
            _ => self
                .own_greed()
                .or_else(|| self.parts().iter().find_map(Self::greed)),
        }
    }

    fn own_greed(&self) -> Option<Greed> {
        match self {
            Self::Alternatives(_) => Some(Greed::Greedy),
            Self::Repeat { greed, .. } => *greed,
            _ => None,
        }
    }

    /// Whether any part has this greediness.
    pub fn has(&self, wanted: Greed) -> bool {
        self.any(&|node| node.own_greed() == Some(wanted))
    }

    /// Whether it has a back reference.
    pub fn has_back_reference(&self) -> bool {
        self.any(&|node| matches!(node, Self::BackReference(_)))
    }

    /// Whether the crate can tell where matches begin.
    pub fn is_regular(&self) -> bool {
        !self.any(&|node| matches!(node, Self::BackReference(_) | Self::Around { .. }))
    }

    /// How many choices a match has to make. With at most one, the first way to match, which the
    /// crate finds, is also the best one.
    pub fn choices(&self) -> usize {
        let own = match self {
            Self::Alternatives(_) => 2,
            Self::Repeat { inner, .. } if !inner.parts().is_empty() => 2,
            Self::Repeat { greed, .. } => usize::from(greed.is_some()),
            _ => 0,
        };
        own + self.parts().iter().map(Self::choices).sum::<usize>()
    }

    /// About the number of states that a search can be in at once.
    pub fn width(&self) -> usize {
        let parts = self
            .parts()
            .iter()
            .map(Self::width)
            .fold(1, usize::saturating_add);
        match self {
            Self::Repeat { least, most, .. } => parts.saturating_mul(most.unwrap_or(*least).max(1) as usize),
            _ => parts,
        }
    }

    /// The steps in which the crate reads [`Self::pattern`]. It copies the table of each class
    /// of Unicode, and folds the case of each member.
    pub fn reading_steps(&self, folds_case: bool) -> usize {
        const PER_BYTE: usize = 64;
        let own = match self {
            Self::Translated(class) => {
                let is_wide = !class.is_ascii() || class.contains(r"\p") || class.rfind("[^") > Some(0);
                let table = if folds_case { 1 << 18 } else { 1 << 12 };
                PER_BYTE * class.len() + usize::from(is_wide) * table
            }
            _ => PER_BYTE,
        };
        self.parts()
            .iter()
            .map(|part| part.reading_steps(folds_case))
            .fold(own, usize::saturating_add)
    }

    /// A regular part in the syntax of the crate.
    pub fn pattern(&self) -> String {
        tick(16);
        let inner: Vec<String> = self.parts().iter().map(Self::pattern).collect();
        match self {
            Self::Literal(character) => regex::escape(character.encode_utf8(&mut [0; 4])),
            Self::Letter(letter) => {
                format!("[{}{}]", letter.to_ascii_lowercase(), letter.to_ascii_uppercase())
            }
            Self::Translated(text) => text.clone(),
            Self::Group { number, .. } => format!("({}{})", number.map_or("?:", |_| ""), inner.concat()),
            Self::Sequence(_) | Self::BackReference(_) | Self::Around { .. } => inner.concat(),
            Self::Alternatives(_) => inner.join("|"),
            Self::Repeat {
                least, most, greed, ..
            } => {
                let most = most.map(|most| most.to_string()).unwrap_or_default();
                let lazy = if *greed == Some(Greed::Lazy) { "?" } else { "" };
                format!("(?:{}){{{least},{most}}}{lazy}", inner.concat())
            }
        }
    }
}
