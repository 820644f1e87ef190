//! The extension `pg_trgm`: the similarity of texts, by the trigrams that they share.

use std::collections::HashMap;

use crate::args::{float4, text, texts_of};
use crate::text_search::is_letter;
use crate::{Function, Operator, Volatility};
use meridian_sql_types::interrupt::{Pace, spend, tick};
use meridian_sql_types::types::text_search::checksum;
use meridian_sql_types::unicode::fold_case;
use meridian_sql_types::{Context, Datum, Oid, SqlResult};

/// Three ASCII characters, or three bytes of the checksum of others. Indexes store these.
pub type Trigram = [u8; 3];

/// Which part of the second text is compared with the first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// All of it.
    Whole,
    /// The best run of its trigrams.
    Word,
    /// The best run of its words.
    StrictWord,
}

impl Measure {
    fn setting(self) -> &'static str {
        match self {
            Self::Whole => "pg_trgm.similarity_threshold",
            Self::Word => "pg_trgm.word_similarity_threshold",
            Self::StrictWord => "pg_trgm.strict_word_similarity_threshold",
        }
    }

    /// The similarity threshold from which its operators are true.
    pub fn threshold(self, context: &Context) -> f64 {
        context.settings.text(self.setting()).parse().unwrap_or(0.0)
    }
}

/// Whether a character belongs to words.
pub fn is_in_word(c: char) -> bool {
    tick(16);
    is_letter(c) || c.is_ascii_digit()
}

/// The trigrams of a word, or of a part of one. Spaces pad the ends that it is known to have.
pub fn of_word(word: &str, has_start: bool, has_end: bool) -> Vec<Trigram> {
    let padded = [
        if has_start { "  " } else { "" },
        &fold_case(word),
        if has_end { " " } else { "" },
    ]
    .concat();
    let bounds: Vec<usize> = padded
        .char_indices()
        .paced()
        .map(|(at, _)| at)
        .chain([padded.len()])
        .collect();
    let trigram = |bounds: &[usize]| {
        let bytes = &padded.as_bytes()[bounds[0]..bounds[3]];
        bytes.try_into().unwrap_or_else(|_| {
            let [a, b, c, _] = checksum(bytes).to_le_bytes();
            [a, b, c]
        })
    };
    bounds.windows(4).paced().map(trigram).collect()
}

fn words(text: &str) -> impl Iterator<Item = Vec<Trigram>> {
    let words = text.split(|c| !is_in_word(c)).filter(|word| !word.is_empty());
    words.map(|word| of_word(word, true, true))
}

fn order(trigram: &Trigram) -> [i8; 3] {
    tick(2);
    trigram.map(u8::cast_signed)
}

/// The distinct trigrams of a text, in PostgreSQL's order.
pub fn of_text(text: &str) -> Vec<Trigram> {
    let mut all: Vec<Trigram> = words(text).flatten().collect();
    all.sort_unstable_by_key(order);
    all.dedup();
    all
}

fn has(sorted: &[Trigram], trigram: &Trigram) -> bool {
    sorted.binary_search_by_key(&order(trigram), order).is_ok()
}

/// The distinct trigrams of a part of the second text.
#[derive(Clone, Copy, Default)]
struct Counts {
    shared: usize,
    all: usize,
}

impl Counts {
    fn similarity(self, others: usize) -> f32 {
        self.shared as f32 / (self.all + others - self.shared).max(1) as f32
    }
}

/// The greatest similarity with a part of a text. Like PostgreSQL, it moves the start of the part
/// only forward, whenever that is better for the present end.
fn best_part(wanted: &[Trigram], text: &str, is_strict: bool) -> SqlResult<f32> {
    struct Occurrence {
        is_shared: bool,
        may_start: bool,
        /// Whether no later position so far has the same trigram.
        is_last: bool,
    }
    let (mut occurrences, mut latest) = (Vec::<Occurrence>::new(), HashMap::new());
    let (mut start, mut counts, mut best) = (0, Counts::default(), 0.0_f32);
    for word in words(text) {
        for (index, trigram) in word.iter().enumerate() {
            let is_shared = has(wanted, trigram);
            if !is_strict && !is_shared && occurrences.is_empty() {
                continue;
            }
            match latest
                .insert(*trigram, occurrences.len())
                .filter(|earlier| *earlier >= start)
            {
                Some(earlier) => occurrences[earlier].is_last = false,
                None => {
                    (counts.all, counts.shared) = (counts.all + 1, counts.shared + usize::from(is_shared))
                }
            }
            occurrences.push(Occurrence {
                is_shared,
                may_start: !is_strict || index == 0,
                is_last: true,
            });
            let may_end = if is_strict {
                index + 1 == word.len()
            } else {
                is_shared
            };
            if !may_end {
                continue;
            }
            spend(occurrences.len() - start)?;
            let (mut rest, first) = (counts, start);
            for (at, occurrence) in occurrences.iter().enumerate().skip(first) {
                if occurrence.may_start && rest.similarity(wanted.len()) > counts.similarity(wanted.len()) {
                    (start, counts) = (at, rest);
                }
                rest.all -= usize::from(occurrence.is_last);
                rest.shared -= usize::from(occurrence.is_last && occurrence.is_shared);
            }
            best = best.max(counts.similarity(wanted.len()));
        }
    }
    Ok(best)
}

/// The similarity of two arguments. `first`: which of them is searched for in the other.
fn similarity(context: &Context, args: &[Datum], measure: Measure, first: usize) -> SqlResult<f32> {
    let (wanted, other) = (text(args, first)?, text(args, 1 - first)?);
    let _memory = crate::args::reserve(context, 8 * (wanted.len() + other.len()))?;
    let wanted = of_text(wanted);
    if measure != Measure::Whole {
        return best_part(&wanted, other, measure == Measure::StrictWord);
    }
    let other = of_text(other);
    let shared = other.iter().filter(|trigram| has(&wanted, trigram)).count();
    Ok(Counts {
        shared,
        all: other.len(),
    }
    .similarity(wanted.len()))
}

fn show(_: &Context, args: &[Datum]) -> SqlResult<Datum> {
    let shown = |trigram: Trigram| match trigram
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || *byte == b' ')
    {
        true => trigram.map(char::from).iter().collect(),
        false => format!("0x{:02x}{:02x}{:02x}", trigram[0], trigram[1], trigram[2]),
    };
    let all: Vec<String> = of_text(text(args, 0)?).into_iter().map(shown).collect();
    Ok(texts_of(all.iter().map(|trigram| Some(trigram.as_str()))))
}

const PAIR: &[Oid] = &[Oid::TEXT, Oid::TEXT];

macro_rules! similarity {
    (function $name:literal $measure:ident) => {
        Function::new($name, PAIR, Oid::FLOAT4, |context, args| {
            similarity(context, args, Measure::$measure, 0).map(Datum::Float4)
        })
    };
    (test $symbol:literal $measure:ident $first:literal) => {
        Operator::binary($symbol, Oid::TEXT, Oid::TEXT, Oid::BOOL, |context, args| {
            let found = similarity(context, args, Measure::$measure, $first)?;
            Ok(Datum::Bool(
                f64::from(found) >= Measure::$measure.threshold(context),
            ))
        })
        .stable()
    };
    (distance $symbol:literal $measure:ident $first:literal) => {
        Operator::binary($symbol, Oid::TEXT, Oid::TEXT, Oid::FLOAT4, |context, args| {
            Ok(Datum::Float4(
                1.0 - similarity(context, args, Measure::$measure, $first)?,
            ))
        })
    };
}

/// The function behind an operator.
const fn behind(name: &'static str, operator: Operator) -> Function {
    Function::new(name, PAIR, operator.result, operator.call).volatility(operator.volatility)
}

pub const FUNCTIONS: &[Function] = &[
    behind("similarity_op", similarity!(test "%" Whole 0)),
    behind("word_similarity_op", similarity!(test "<%" Word 0)),
    behind("word_similarity_commutator_op", similarity!(test "%>" Word 1)),
    behind("strict_word_similarity_op", similarity!(test "<<%" StrictWord 0)),
    behind(
        "strict_word_similarity_commutator_op",
        similarity!(test "%>>" StrictWord 1),
    ),
    behind("similarity_dist", similarity!(distance "<->" Whole 0)),
    behind("word_similarity_dist_op", similarity!(distance "<<->" Word 0)),
    behind(
        "word_similarity_dist_commutator_op",
        similarity!(distance "<->>" Word 1),
    ),
    behind(
        "strict_word_similarity_dist_op",
        similarity!(distance "<<<->" StrictWord 0),
    ),
    behind(
        "strict_word_similarity_dist_commutator_op",
        similarity!(distance "<->>>" StrictWord 1),
    ),
    similarity!(function "similarity" Whole),
    similarity!(function "word_similarity" Word),
    similarity!(function "strict_word_similarity" StrictWord),
    Function::new("show_trgm", &[Oid::TEXT], Oid(1_009), show),
    Function::new("show_limit", &[], Oid::FLOAT4, |context, _| {
        Ok(Datum::Float4(Measure::Whole.threshold(context) as f32))
    })
    .volatility(Volatility::Stable),
    Function::new("set_limit", &[Oid::FLOAT4], Oid::FLOAT4, |context, args| {
        let limit = float4(args, 0)?;
        context.set_config(Measure::Whole.setting(), Some(&limit.to_string()), false)?;
        Ok(Datum::Float4(limit))
    })
    .volatility(Volatility::Volatile),
];

pub const OPERATORS: &[Operator] = &[
    similarity!(test "%" Whole 0),
    similarity!(test "<%" Word 0),
    similarity!(test "%>" Word 1),
    similarity!(test "<<%" StrictWord 0),
    similarity!(test "%>>" StrictWord 1),
    similarity!(distance "<->" Whole 0),
    similarity!(distance "<<->" Word 0),
    similarity!(distance "<->>" Word 1),
    similarity!(distance "<<<->" StrictWord 0),
    similarity!(distance "<->>>" StrictWord 1),
];
