//! `ts_rank` and `ts_rank_cd`. They round where PostgreSQL does, to give the same digits.

use super::matching::{Document, matches, named};
use super::{query_at, vector_at};
use meridian_sql_types::interrupt::{spend, tick};
use meridian_sql_types::types::text_search::query::{Connective, Lexeme, Node, Query, Tree};
use meridian_sql_types::types::text_search::vector::{Entry, MAX_POSITION, Position};
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// What the weights D, C, B and A count by default.
const DEFAULT_WEIGHTS: [f32; 4] = [0.1, 0.2, 0.4, 1.0];
/// The sum of 1/n² for all n, as PostgreSQL rounds it.
const SUM_OF_SQUARES: f64 = 1.644_934_066_85;

/// The bits of the argument `normalization`: what the rank is divided by.
const BY_LOG_OF_LENGTH: i64 = 1;
const BY_LENGTH: i64 = 2;
const BY_DISTANCE_OF_COVERS: i64 = 4;
const BY_LEXEMES: i64 = 8;
const BY_LOG_OF_LEXEMES: i64 = 16;
const BY_ITSELF_PLUS_ONE: i64 = 32;

/// The arguments of both functions.
struct Ranking<'a> {
    weights: [f32; 4],
    entries: Vec<Entry<'a>>,
    query: Query,
    normalization: i64,
}

impl<'a> Ranking<'a> {
    fn new(args: &'a [Datum]) -> SqlResult<Self> {
        let (weights, args) = match args {
            [Datum::Array(array), rest @ ..] if array.dimensions.len() == 1 => {
                (weights(&array.values)?, rest)
            }
            [Datum::Array(_), ..] => {
                let message = "array of weight must be one-dimensional";
                return Err(SqlError::array_subscript(message));
            }
            _ => (DEFAULT_WEIGHTS, args),
        };
        Ok(Self {
            weights,
            entries: vector_at(args, 0)?.collect(),
            query: query_at(args, 1)?,
            normalization: args.get(2).and_then(Datum::as_int).unwrap_or(0),
        })
    }

    fn weight(&self, position: Position) -> f32 {
        self.weights[usize::from(position.weight())]
    }

    /// Divides a rank as `normalization` asks. `round` gives each result its precision.
    fn normalize(&self, rank: f64, log: fn(f64) -> f64, spread: f64, round: fn(f64) -> f64) -> Datum {
        let length = self
            .entries
            .iter()
            .map(|entry| entry.positions().len().max(1))
            .sum::<usize>() as f64;
        let lexemes = self.entries.len() as f64;
        let divisors = [
            (BY_LOG_OF_LENGTH, log(length + 1.0)),
            (BY_LENGTH, length),
            (BY_DISTANCE_OF_COVERS, spread),
            (BY_LEXEMES, lexemes),
            (BY_LOG_OF_LEXEMES, (lexemes + 1.0).log2()),
        ];
        let chosen = divisors
            .into_iter()
            .filter(|(bit, divisor)| self.normalization & bit != 0 && *divisor > 0.0);
        let rank = chosen.fold(rank, |rank, (_, divisor)| round(rank / divisor));
        Datum::Float4(match self.normalization & BY_ITSELF_PLUS_ONE {
            0 => rank,
            _ => rank / round(rank + 1.0),
        } as f32)
    }

    /// The more often the lexemes occur, the higher.
    fn by_frequency(&self, lexemes: &[&Lexeme]) -> f32 {
        let mut rank = 0.0;
        for entry in lexemes.iter().flat_map(|lexeme| named(&self.entries, lexeme)) {
            let (mut sum, mut heaviest) = (0.0, (-1.0, 1.0));
            for (position, number) in positions_of(*entry).into_iter().zip(1_u16..) {
                let (weight, square) = (self.weight(position), f32::from(number).powi(2));
                sum += weight / square;
                if weight > heaviest.0 {
                    heaviest = (weight, square);
                }
            }
            let share = heaviest.0 + sum - heaviest.0 / heaviest.1;
            rank = (f64::from(rank) + f64::from(share) / SUM_OF_SQUARES) as f32;
        }
        rank / lexemes.len() as f32
    }

    /// The nearer the lexemes are to each other, the higher.
    fn by_proximity(&self, lexemes: &[&Lexeme]) -> SqlResult<f32> {
        let mut rank: Option<f32> = None;
        let mut earlier: Vec<(bool, Vec<Position>)> = Vec::new();
        for lexeme in lexemes {
            let mut last = None;
            for entry in named(&self.entries, lexeme) {
                let own = positions_of(*entry);
                for (is_stripped, others) in &earlier {
                    spend(4 * own.len() * others.len())?;
                    for (a, b) in own.iter().flat_map(|a| others.iter().map(move |b| (*a, *b))) {
                        let closeness = match a.place().abs_diff(b.place()) {
                            0 if !is_stripped && !entry.is_stripped() => continue,
                            distance @ 1..=100 => {
                                (1.0 / (1.005 + 0.05 * (distance as f64 / 1.5 - 2.0).exp())) as f32
                            }
                            _ => 1e-30,
                        };
                        let pair = (self.weight(a) * self.weight(b) * closeness).sqrt();
                        let either =
                            |rank: f32| (1.0 - (1.0 - f64::from(rank)) * (1.0 - f64::from(pair))) as f32;
                        rank = Some(rank.map_or(pair, either));
                    }
                }
                last = Some((entry.is_stripped(), own));
            }
            earlier.extend(last);
        }
        Ok(rank.unwrap_or(1e-20))
    }
}

fn weights(values: &[Datum]) -> SqlResult<[f32; 4]> {
    if values.len() < 4 {
        return Err(SqlError::array_subscript("array of weight is too short"));
    }
    if values.iter().any(Datum::is_null) {
        return Err(SqlError::null_value("array of weight must not contain nulls"));
    }
    let mut weights = DEFAULT_WEIGHTS;
    for (weight, value) in weights.iter_mut().zip(values) {
        match value {
            Datum::Float4(value) if *value > 1.0 => {
                return Err(SqlError::invalid_value("weight out of range"));
            }
            Datum::Float4(value) if *value >= 0.0 => *weight = *value,
            _ => {}
        }
    }
    Ok(weights)
}

/// A stripped lexeme counts as one at the very end.
fn positions_of(entry: Entry<'_>) -> Vec<Position> {
    tick(16 + 4 * entry.positions().len());
    let substitute = entry.is_stripped().then(|| Position::new(MAX_POSITION.into(), 0));
    entry.positions().chain(substitute).collect()
}

/// `ts_rank`
pub fn rank(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let ranking = Ranking::new(args)?;
    let Some(root) = ranking.query.root().filter(|_| !ranking.entries.is_empty()) else {
        return Ok(Datum::Float4(0.0));
    };
    let mut lexemes: Vec<&Lexeme> = ranking.query.lexemes().rev().collect();
    lexemes.sort_by(|a, b| a.text.cmp(&b.text));
    lexemes.dedup_by(|a, b| a.text == b.text);
    let rank = match root.node() {
        Node::Binary(_, Connective::And | Connective::FollowedBy(_), _) if lexemes.len() > 1 => {
            ranking.by_proximity(&lexemes)?
        }
        _ => ranking.by_frequency(&lexemes),
    };
    Ok(ranking.normalize(rank.into(), f64::log2, 0.0, |rank| f64::from(rank as f32)))
}

/// Consecutive occurrences of a query's lexemes in a document.
struct Window<'a>(&'a [(Position, &'a str)]);

impl Window<'_> {
    fn occurrences(&self, lexeme: &Lexeme) -> impl Iterator<Item = usize> {
        tick(self.0.len());
        let found = self
            .0
            .iter()
            .filter(|(at, word)| lexeme.takes(at.weight()) && lexeme.matches(word));
        found.map(|(at, _)| at.place())
    }
}

impl Document for Window<'_> {
    fn has(&self, lexeme: &Lexeme) -> bool {
        self.occurrences(lexeme).next().is_some()
    }

    fn places(&self, lexeme: &Lexeme) -> Option<Vec<usize>> {
        Some(self.occurrences(lexeme).collect())
    }
}

/// The first of some windows that matches the query.
fn first_match<'a>(
    ranking: &Ranking<'_>,
    root: Tree<'_>,
    windows: impl Iterator<Item = &'a [(Position, &'a str)]>,
) -> SqlResult<Option<&'a [(Position, &'a str)]>> {
    for window in windows {
        spend(window.len() * ranking.query.len())?;
        if matches(root, &Window(window)) {
            return Ok(Some(window));
        }
    }
    Ok(None)
}

/// `ts_rank_cd`: a sum over the covers, which are the shortest parts of the document that match.
pub fn cover_density(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let ranking = Ranking::new(args)?;
    let Some(root) = ranking.query.root() else {
        return Ok(Datum::Float4(0.0));
    };
    let mut all = Vec::new();
    for entry in &ranking.entries {
        spend(ranking.query.len())?;
        let lexemes: Vec<_> = ranking
            .query
            .lexemes()
            .filter(|lexeme| lexeme.matches(entry.lexeme))
            .collect();
        let positions = entry
            .positions()
            .filter(|at| lexemes.iter().any(|lexeme| lexeme.takes(at.weight())));
        all.extend(positions.map(|at| (at, entry.lexeme)));
    }
    all.sort_unstable();

    let (mut rank, mut middles, mut rest) = (0.0, Vec::new(), all.as_slice());
    while let Some(head) = first_match(&ranking, root, (1..=rest.len()).map(|end| &rest[..end]))? {
        let tails = (0..head.len()).rev().map(|start| &head[start..]);
        let cover = first_match(&ranking, root, tails)?.unwrap_or(head);
        let (first, last) = (cover[0].0.place(), cover[cover.len() - 1].0.place());
        let inverse: f64 = cover
            .iter()
            .map(|(at, _)| 1.0 / f64::from(ranking.weight(*at)))
            .sum();
        // Several lexemes can have one position, and then the other words cannot be counted.
        let others = (last - first)
            .checked_sub(cover.len() - 1)
            .unwrap_or((cover.len() - 1) / 2);
        rank += cover.len() as f64 / inverse / (1 + others) as f64;
        middles.push((first + last) as f64 / 2.0);
        rest = &rest[head.len() - cover.len() + 1..];
    }
    let gaps = middles
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .filter(|gap| *gap > 0.0);
    let density: f64 = gaps.map(f64::recip).sum();
    let spread = if density > 0.0 {
        middles.len() as f64 / density
    } else {
        0.0
    };
    Ok(ranking.normalize(rank, f64::ln, spread, |rank| rank))
}
