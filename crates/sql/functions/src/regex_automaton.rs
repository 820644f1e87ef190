//! A regular expression as a nondeterministic finite automaton (NFA), in which each part of the
//! expression has its own entry and exit. `regex_matcher` runs it.

use std::collections::HashMap;
use std::ops::Range;

use ::regex_syntax::ParserBuilder;
use ::regex_syntax::hir::{Class, HirKind, Look};

use super::regex_syntax::too_complex;
use super::regex_tree::{Greed, Node, Translated};
use meridian_sql_types::SqlResult;
use meridian_sql_types::interrupt::spend;
use meridian_sql_types::stack::with_stack;

/// The maximum number of edges. Counted repetitions multiply them.
const MAX_EDGES: usize = 400_000;

/// What an edge asks of the text.
pub enum Condition {
    /// A character in one of these sorted ranges, which it consumes.
    Character(Vec<(char, char)>),
    /// An anchor or a word boundary.
    Place(Look),
    /// Lookaround: a part matches, or does not, after or before the position.
    Around {
        span: Span,
        is_behind: bool,
        is_negated: bool,
    },
}

/// A transition from one state to another.
#[derive(Clone, Copy)]
pub struct Edge {
    pub target: usize,
    /// An index into the conditions.
    pub condition: Option<usize>,
}

/// The entry and the exit of a part.
pub type Span = (usize, usize);

/// A part of the expression.
pub struct Part {
    pub span: Span,
    /// Whether it is non-greedy: it prefers the shortest match.
    pub is_lazy: bool,
    /// The numbers of the groups in it.
    pub groups: Range<usize>,
    pub shape: Shape,
}

/// How the text that a part matches is divided.
pub enum Shape {
    /// Not at all: the part has no group and no back reference.
    Plain,
    Group(usize, Box<Part>),
    Sequence(Vec<Part>),
    Alternatives(Vec<Part>),
    Repeat(Box<Part>, Counts),
    /// The automaton accepts all that the group could match, so the text must be compared.
    BackReference(usize, Counts),
}

/// The minimum and maximum number of repetitions.
pub type Counts = (usize, usize);

pub struct Automaton {
    pub conditions: Vec<Condition>,
    /// For each state the edges that leave it, and those that arrive, reversed.
    pub edges: Vec<[Vec<Edge>; 2]>,
    pub root: Part,
    pub groups: usize,
    /// Whether back references ignore case.
    pub ignores_case: bool,
}

impl Automaton {
    pub fn new(translated: &Translated) -> SqlResult<Self> {
        let mut builder = Builder {
            folds_case: translated.folds_case(),
            ..Builder::default()
        };
        let entry = builder.state();
        let root = builder.part(&translated.root, entry)?;
        Ok(Self {
            conditions: builder.conditions,
            edges: builder.edges,
            root,
            groups: translated.groups,
            ignores_case: translated.options.ignores_case,
        })
    }
}

#[derive(Default)]
struct Builder<'a> {
    conditions: Vec<Condition>,
    edges: Vec<[Vec<Edge>; 2]>,
    edge_count: usize,
    /// The conditions by their text in the syntax of the crate.
    known: HashMap<String, usize>,
    groups: HashMap<usize, &'a Node>,
    folds_case: bool,
    /// Whether a group is being copied for a back reference, whose surroundings may differ.
    is_copying: bool,
}

fn is_plain(node: &Node) -> bool {
    !node.any(&|node| matches!(node, Node::Group { number: Some(_), .. } | Node::BackReference(_)))
}

impl<'a> Builder<'a> {
    fn state(&mut self) -> usize {
        self.edges.push(Default::default());
        self.edges.len() - 1
    }

    fn connect(&mut self, from: usize, to: usize, condition: Option<usize>) -> SqlResult<usize> {
        self.edge_count += 1;
        if self.edge_count > MAX_EDGES {
            return Err(too_complex());
        }
        self.edges[from][0].push(Edge {
            target: to,
            condition,
        });
        self.edges[to][1].push(Edge {
            target: from,
            condition,
        });
        Ok(to)
    }

    /// An edge to a new state.
    fn step(&mut self, from: usize, condition: Option<usize>) -> SqlResult<usize> {
        let is_dropped =
            |at: &usize| self.is_copying && !matches!(self.conditions[*at], Condition::Character(_));
        let (condition, to) = (condition.filter(|at| !is_dropped(at)), self.state());
        self.connect(from, to, condition)
    }

    /// The condition for a character, a class or an assertion.
    fn condition(&mut self, node: &Node) -> SqlResult<usize> {
        let written = node.pattern();
        spend(written.len())?;
        if let Some(known) = self.known.get(&written) {
            return Ok(*known);
        }
        spend(node.reading_steps(self.folds_case))?;
        let parsed = ParserBuilder::new()
            .case_insensitive(self.folds_case)
            .build()
            .parse(&written);
        self.conditions
            .push(match parsed.map_err(|_| too_complex())?.into_kind() {
                HirKind::Look(look) => Condition::Place(look),
                HirKind::Literal(bytes) => Condition::Character(
                    String::from_utf8_lossy(&bytes.0)
                        .chars()
                        .map(|c| (c, c))
                        .collect(),
                ),
                HirKind::Class(Class::Unicode(class)) => {
                    Condition::Character(class.iter().map(|range| (range.start(), range.end())).collect())
                }
                // A class without members.
                _ => Condition::Character(Vec::new()),
            });
        self.known.insert(written, self.conditions.len() - 1);
        Ok(self.conditions.len() - 1)
    }

    /// Adds a part that begins at a state. No edge leads back to that one, or leaves the exit.
    fn part(&mut self, node: &'a Node, entry: usize) -> SqlResult<Part> {
        let (exit, shape) = with_stack(|| self.shape(node, entry))?;
        Ok(Part::new((entry, exit), node.greed(), shape))
    }

    fn shape(&mut self, node: &'a Node, entry: usize) -> SqlResult<(usize, Shape)> {
        Ok(match node {
            Node::Literal(_) | Node::Letter(_) | Node::Translated(_) => {
                let condition = self.condition(node)?;
                (self.step(entry, Some(condition))?, Shape::Plain)
            }
            Node::Around {
                inner,
                is_behind,
                is_negated,
            } => {
                let start = self.state();
                let (span, is_behind, is_negated) = (self.part(inner, start)?.span, *is_behind, *is_negated);
                self.conditions.push(Condition::Around {
                    span,
                    is_behind,
                    is_negated,
                });
                (self.step(entry, Some(self.conditions.len() - 1))?, Shape::Plain)
            }
            Node::Group { number: None, inner } => with_stack(|| self.shape(inner, entry))?,
            Node::Group {
                number: Some(number),
                inner,
            } => {
                self.groups.insert(*number, inner);
                let inner = self.part(inner, entry)?;
                (inner.span.1, Shape::Group(*number, Box::new(inner)))
            }
            Node::BackReference(number) => {
                let was_copying = std::mem::replace(&mut self.is_copying, true);
                // A group under `{0}` was left out, and never matches.
                let exit = match self.groups.get(number).copied() {
                    Some(group) => self.part(group, entry)?.span.1,
                    None => self.state(),
                };
                self.is_copying = was_copying;
                (exit, Shape::BackReference(*number, (1, 1)))
            }
            Node::Sequence(nodes) => self.sequence(nodes, entry)?,
            Node::Alternatives(nodes) => {
                let (exit, mut parts) = (self.state(), Vec::new());
                for node in nodes {
                    let start = self.step(entry, None)?;
                    let part = self.part(node, start)?;
                    self.connect(part.span.1, exit, None)?;
                    parts.push(part);
                }
                (exit, Shape::Alternatives(parts))
            }
            Node::Repeat {
                inner, least, most, ..
            } => {
                let counts = (*least as usize, most.map_or(usize::MAX, |most| most as usize));
                if counts.0 > 0 && !is_plain(inner) && !inner.has_back_reference() {
                    // The last repetition sets the groups, and the others choose before it.
                    let others = (counts.0 - 1, most.map_or(usize::MAX, |_| counts.1 - 1));
                    let (middle, _) = self.repeat(inner, others, entry)?;
                    let (first, last) = (
                        Part::new((entry, middle), node.greed(), Shape::Plain),
                        self.part(inner, middle)?,
                    );
                    return Ok((last.span.1, Shape::Sequence(vec![first, last])));
                }
                match (self.repeat(inner, counts, entry)?, inner.as_ref()) {
                    ((exit, None), _) => (exit, Shape::Plain),
                    ((exit, _), Node::BackReference(number)) => (exit, Shape::BackReference(*number, counts)),
                    ((exit, Some(copy)), _) => (exit, Shape::Repeat(Box::new(copy), counts)),
                }
            }
        })
    }

    /// Plain neighbours that agree on their greediness choose their length together.
    fn sequence(&mut self, nodes: &'a [Node], entry: usize) -> SqlResult<(usize, Shape)> {
        let (mut parts, mut exit) = (Vec::<Part>::new(), entry);
        // The greediness of the last part, if others can join it.
        let mut open: Option<Option<Greed>> = None;
        for node in nodes {
            let part = self.part(node, exit)?;
            exit = part.span.1;
            let before = open.flatten();
            let is_mixed = [Greed::Greedy, Greed::Lazy]
                .iter()
                .all(|greed| before == Some(*greed) || node.has(*greed));
            let joins = matches!(part.shape, Shape::Plain) && !is_mixed;
            let greed = before.or(node.greed());
            match parts.last_mut() {
                Some(last) if joins && open.is_some() => {
                    *last = Part::new((last.span.0, exit), greed, Shape::Plain)
                }
                _ => parts.push(part),
            }
            open = joins.then_some(greed);
        }
        if nodes.is_empty() {
            exit = self.step(entry, None)?;
        }
        Ok((exit, Shape::Sequence(parts)))
    }

    /// Adds the copies of a repeated part. Returns the exit, and one of them.
    fn repeat(
        &mut self,
        inner: &'a Node,
        (least, most): Counts,
        entry: usize,
    ) -> SqlResult<(usize, Option<Part>)> {
        let (exit, mut at, mut copy) = (self.state(), entry, None);
        for count in 0..if most == usize::MAX { least.max(1) } else { most } {
            if count >= least {
                self.connect(at, exit, None)?;
            }
            let start = self.step(at, None)?;
            at = copy.insert(self.part(inner, start)?).span.1;
        }
        if let Some(last) = copy.as_ref().filter(|_| most == usize::MAX) {
            self.connect(at, last.span.0, None)?;
        }
        Ok((self.connect(at, exit, None)?, copy))
    }
}

impl Part {
    fn new(span: Span, greed: Option<Greed>, shape: Shape) -> Self {
        let (own, inner) = match &shape {
            Shape::Plain | Shape::BackReference(..) => (None, &[][..]),
            Shape::Group(number, inner) => (Some(*number..number + 1), std::slice::from_ref(inner.as_ref())),
            Shape::Repeat(inner, _) => (None, std::slice::from_ref(inner.as_ref())),
            Shape::Sequence(parts) | Shape::Alternatives(parts) => (None, parts.as_slice()),
        };
        let is_plain = own.is_none() && inner.iter().all(|part| matches!(part.shape, Shape::Plain));
        let groups = own
            .into_iter()
            .chain(inner.iter().map(|part| part.groups.clone()));
        let groups = groups
            .filter(|groups| !groups.is_empty())
            .reduce(|a, b| a.start..b.end);
        Self {
            span,
            is_lazy: greed == Some(Greed::Lazy),
            groups: groups.unwrap_or_default(),
            shape: if is_plain && !matches!(shape, Shape::BackReference(..)) {
                Shape::Plain
            } else {
                shape
            },
        }
    }
}
