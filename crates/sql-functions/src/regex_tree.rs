//! Regular expressions as trees, and how the crate `regex` writes them.

use super::regex_syntax::Options;

/// The most orders of alternatives that are tried. With more alternatives, later ones may lose.
const MAX_ORDERS: usize = 8;

/// Whether quantifiers take as much as possible or as little.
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
    /// In the syntax of the crate.
    Translated(String),
    /// A part in parentheses.
    Group {
        /// Whether its match is returned.
        captures: bool,
        inner: Box<Node>,
    },
    /// Parts after each other.
    Sequence(Vec<Node>),
    /// Parts of which one matches.
    Alternatives(Vec<Node>),
    /// A part with a quantifier.
    Repeat {
        inner: Box<Node>,
        least: u32,
        most: Option<u32>,
        /// `None` for a fixed count, such as `{3}`.
        greed: Option<Greed>,
        /// Whether the quantifier also decides about those inside it, such as `{1,1}`.
        rules_inner: bool,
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

impl Node {
    /// Whether the part wants much or little: what its first quantifier wants. Alternatives want
    /// much.
    fn greed(&self) -> Option<Greed> {
        match self {
            Self::Literal(_) | Self::Letter(_) | Self::Translated(_) => None,
            Self::Group { inner, .. } => inner.greed(),
            Self::Sequence(nodes) => nodes.iter().find_map(Self::greed),
            Self::Alternatives(_) => Some(Greed::Greedy),
            Self::Repeat { inner, greed, .. } => greed.or_else(|| inner.greed()),
        }
    }

    /// Whether any part wants this.
    fn has(&self, wanted: Greed) -> bool {
        match self {
            Self::Literal(_) | Self::Letter(_) | Self::Translated(_) => false,
            Self::Group { inner, .. } => inner.has(wanted),
            Self::Sequence(nodes) | Self::Alternatives(nodes) => nodes.iter().any(|node| node.has(wanted)),
            Self::Repeat { inner, greed, .. } => *greed == Some(wanted) || inner.has(wanted),
        }
    }

    /// The length of a literal text.
    fn literal_length(&self) -> Option<usize> {
        match self {
            Self::Literal(_) | Self::Letter(_) => Some(1),
            Self::Sequence(nodes) => nodes
                .iter()
                .map(|node| matches!(node, Self::Literal(_) | Self::Letter(_)).then_some(1))
                .sum(),
            _ => None,
        }
    }

    /// The most alternatives at one place whose order matters.
    fn orders(&self) -> usize {
        match self {
            Self::Literal(_) | Self::Letter(_) | Self::Translated(_) => 1,
            Self::Group { inner, .. } | Self::Repeat { inner, .. } => inner.orders(),
            Self::Sequence(nodes) => nodes.iter().map(Self::orders).max().unwrap_or(1),
            Self::Alternatives(nodes) if nodes.iter().all(|node| node.literal_length().is_some()) => 1,
            Self::Alternatives(nodes) => nodes.iter().map(Self::orders).fold(nodes.len(), usize::max),
        }
    }

    /// Writes the part in the syntax of the crate. `forced` overrides what its quantifiers want,
    /// and `first` is the index of the alternatives that come first.
    fn write(&self, forced: Option<Greed>, first: usize, out: &mut String) {
        match self {
            Self::Literal(character) => *out += &regex::escape(character.encode_utf8(&mut [0; 4])),
            Self::Letter(letter) => {
                out.extend(['[', letter.to_ascii_lowercase(), letter.to_ascii_uppercase(), ']'])
            }
            Self::Translated(text) => *out += text,
            Self::Group { captures, inner } => {
                *out += if *captures { "(" } else { "(?:" };
                inner.write(forced, first, out);
                out.push(')');
            }
            Self::Sequence(nodes) => nodes.iter().for_each(|node| node.write(forced, first, out)),
            Self::Alternatives(nodes) => {
                // The crate takes the first alternative that matches, PostgreSQL the longest.
                let mut branches: Vec<_> = nodes.iter().collect();
                if nodes.iter().all(|node| node.literal_length().is_some()) {
                    branches.sort_by_key(|node| std::cmp::Reverse(node.literal_length()));
                } else {
                    branches.rotate_left(first % nodes.len());
                }
                for (index, node) in branches.into_iter().enumerate() {
                    if index > 0 {
                        out.push('|');
                    }
                    node.write(forced, first, out);
                }
            }
            Self::Repeat {
                inner,
                least,
                most,
                greed,
                rules_inner,
            } => {
                let greed = forced.or(*greed);
                out.push_str("(?:");
                inner.write(if *rules_inner { greed } else { forced }, first, out);
                out.push(')');
                *out += &match most {
                    Some(most) => format!("{{{least},{most}}}"),
                    None => format!("{{{least},}}"),
                };
                if greed == Some(Greed::Lazy) {
                    out.push('?');
                }
            }
        }
    }
}

impl Translated {
    /// The expression for the crate. Its quantifiers want what they say, unless it is overridden.
    /// The alternatives with this index come first.
    pub fn pattern(&self, forced: Option<Greed>, first: usize) -> String {
        let mut pattern = String::new();
        self.root.write(forced, first, &mut pattern);
        pattern
    }

    /// How many orders of the alternatives must be tried to find the longest match.
    pub fn orders(&self) -> usize {
        self.root.orders().min(MAX_ORDERS)
    }

    /// Whether the whole expression wants as little as possible.
    pub fn is_lazy(&self) -> bool {
        self.root.greed() == Some(Greed::Lazy)
    }

    /// What the whole expression wants, if its quantifiers do not agree.
    pub fn mixed_greed(&self) -> Option<Greed> {
        self.root.greed().filter(|greed| {
            self.root.has(match greed {
                Greed::Greedy => Greed::Lazy,
                Greed::Lazy => Greed::Greedy,
            })
        })
    }
}
