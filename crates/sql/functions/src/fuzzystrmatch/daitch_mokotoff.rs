//! The Daitch-Mokotoff Soundex, which gives a name a code of six digits for each pronunciation.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use meridian_sql_types::interrupt::{Pace, tick};

const CODE_LENGTH: usize = 6;
const MAX_SPELLING_BYTES: usize = 7;

/// The digits of a sound at the start of a name, before a vowel, and anywhere else.
type Sound = [&'static str; 3];

/// The coding chart: spellings, and the sounds that they can have.
const CHART: &[(&str, &[Sound])] = &[
    ("Ę", &[["", "", "6"], ["", "", ""]]),
    ("A E I O U", &[["0", "", ""]]),
    ("AI AJ AY EI EJ EY OI OJ OY UE UI UJ UY", &[["0", "1", ""]]),
    ("AU", &[["0", "7", ""]]),
    ("IA IE IO IU Y", &[["1", "", ""]]),
    ("J", &[["1", "", ""], ["4", "4", "4"]]),
    ("EU", &[["1", "1", ""]]),
    (
        "SC SCHTCH SCHTSCH SCHTSH SHCH SHTCH SHTSH STCH STRS STRZ STSCH STSH SZCS SZCZ",
        &[["2", "4", "4"]],
    ),
    ("ZDZ ZDZH ZHDZH", &[["2", "4", "4"]]),
    ("SCHD SCHT SD SHD SHT ST SZD SZT ZD ZHD", &[["2", "43", "43"]]),
    ("D DT T TH", &[["3", "3", "3"]]),
    ("Ț", &[["3", "3", "3"], ["4", "4", "4"]]),
    (
        "CS CSZ CZ CZS DRS DRZ DS DSH DSZ DZ DZH DZS S SCH",
        &[["4", "4", "4"]],
    ),
    (
        "SH SZ TC TCH TRS TRZ TS TSCH TSH TSZ TTCH TTS TTSCH TTSZ",
        &[["4", "4", "4"]],
    ),
    ("TTZ TZ TZS Z ZH ZS ZSCH ZSH", &[["4", "4", "4"]]),
    ("H", &[["5", "5", ""]]),
    ("G K KH Q", &[["5", "5", "5"]]),
    ("C CH", &[["5", "5", "5"], ["4", "4", "4"]]),
    ("CK", &[["5", "5", "5"], ["45", "45", "45"]]),
    ("CHS KS X", &[["5", "54", "54"]]),
    ("M N", &[["6", "6", "6"]]),
    ("MN NM", &[["66", "66", "66"]]),
    ("B F FB P PF PH V W", &[["7", "7", "7"]]),
    ("L", &[["8", "8", "8"]]),
    ("R", &[["9", "9", "9"]]),
    ("RS RZ", &[["94", "94", "94"], ["4", "4", "4"]]),
];

static SOUNDS: LazyLock<BTreeMap<&str, &[Sound]>> = LazyLock::new(|| {
    let rows = CHART.iter();
    rows.flat_map(|(spellings, sounds)| spellings.split(' ').map(|spelling| (spelling, *sounds)))
        .collect()
});

/// What the pronunciations that have reached a code end with, and what they expect next.
#[derive(Clone, Copy, Default)]
struct Endings {
    has_digit: bool,
    has_silence: bool,
    expects_vowel: bool,
    expects_consonant: bool,
}

/// The last sound that came by a code.
#[derive(Default)]
struct Visit {
    position: usize,
    /// Those of the visit before.
    earlier: Endings,
    endings: Endings,
}

/// The ways to pronounce the beginning of a name. As in PostgreSQL, those with the same code are
/// merged, which decides the order of the codes and loses a few of them.
#[derive(Default)]
struct Readings {
    /// The number of the current sound.
    position: usize,
    visits: BTreeMap<String, Visit>,
    open: Vec<String>,
    complete: Vec<String>,
}

fn is_vowel(sound: &Sound) -> bool {
    matches!(sound[0], "0" | "1")
}

/// The letter of the chart for a character.
fn letter(c: char) -> Option<char> {
    Some(match c {
        'A'..='Z' | 'a'..='z' => c.to_ascii_uppercase(),
        'À'..='Æ' | 'à'..='æ' => 'A',
        'Ç' | 'ç' => 'C',
        'Ð' | 'ð' | 'Þ' | 'þ' => 'D',
        'È'..='Ë' | 'è'..='ë' => 'E',
        'Ì'..='Ï' | 'ì'..='ï' => 'I',
        'Ñ' | 'ñ' => 'N',
        'Ò'..='Ö' | 'ò'..='ö' | 'Ø' | 'ø' => 'O',
        'ß' => 'S',
        'Ù'..='Ü' | 'ù'..='ü' => 'U',
        'Ý' | 'ý' | 'ÿ' => 'Y',
        'Ą' | 'ą' | 'Ę' | 'ę' => 'Ę',
        'Ţ' | 'ţ' | 'Ț' | 'ț' => 'Ț',
        _ => return None,
    })
}

/// Takes the longest spelling with which the letters begin, and returns its sounds.
fn take_sounds(letters: &mut &str) -> Option<&'static [Sound]> {
    let spelled = |length| {
        let (spelling, rest) = letters.split_at_checked(length)?;
        Some((*SOUNDS.get(spelling)?, rest))
    };
    let (sounds, rest) = (1..=MAX_SPELLING_BYTES).rev().find_map(spelled)?;
    *letters = rest;
    Some(sounds)
}

impl Readings {
    fn visit(&mut self, code: &str) -> &mut Visit {
        tick(256 + self.open.len() + self.complete.len());
        let visit = self.visits.entry(code.to_owned()).or_default();
        if visit.position < self.position {
            visit.earlier = std::mem::take(&mut visit.endings);
            visit.position = self.position;
        }
        visit
    }

    /// Continues a code with the digits of a sound, of which it already has `taken`.
    fn extend(&mut self, code: &str, sound: &Sound, is_before_vowel: bool, mut taken: usize) {
        let earlier = self.visit(code).earlier;
        if earlier.expects_vowel != earlier.expects_consonant && earlier.expects_vowel != is_vowel(sound) {
            return;
        }
        let is_start = self.position == 0;
        let digits = sound[if is_start {
            0
        } else {
            2 - usize::from(is_before_vowel)
        }];
        let digit = digits.get(taken..=taken);
        let is_repeated = taken == 0 && earlier.has_digit && digit.is_some_and(|digit| code.ends_with(digit));
        let same = (digit.is_none() || is_repeated).then(|| code.to_owned());
        let new = digit.filter(|_| !is_repeated || earlier.has_silence);
        let mut longer = new.map(|digit| format!("{code}{digit}"));
        if let Some(complete) = longer.take_if(|longer| longer.len() == CODE_LENGTH) {
            add(&mut self.complete, complete);
        }
        for code in same.into_iter().chain(longer) {
            let endings = &mut self.visit(&code).endings;
            endings.has_digit |= digit.is_some();
            endings.has_silence |= digit.is_none();
            endings.expects_vowel |= !is_start && is_before_vowel;
            endings.expects_consonant |= !is_start && !is_before_vowel;
            // PostgreSQL gives the second digit of a sound only to the first of two codes.
            taken += 1;
            if taken < digits.len() {
                self.extend(&code, sound, is_before_vowel, taken);
            } else {
                add(&mut self.open, code);
            }
        }
    }
}

/// The codes of a name; `None` if it has no letters.
pub(super) fn codes(name: &str) -> Option<Vec<String>> {
    let letters = String::from_iter(name.chars().paced().filter_map(letter));
    let mut rest = letters.as_str();
    let mut current = Some(take_sounds(&mut rest)?);
    let mut readings = Readings::default();
    readings.open.push(String::new());
    while let Some(sounds) = current.filter(|_| !readings.open.is_empty()) {
        current = take_sounds(&mut rest);
        let next_kinds = current.map_or(vec![false], |next| next.iter().map(is_vowel).collect());
        for code in std::mem::take(&mut readings.open) {
            for sound in sounds {
                for is_before_vowel in &next_kinds {
                    readings.extend(&code, sound, *is_before_vowel, 0);
                }
            }
        }
        readings.position += 1;
    }
    let padded = readings.open.iter().map(|code| format!("{code:0<CODE_LENGTH$}"));
    Some(readings.complete.into_iter().chain(padded).collect())
}

fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
