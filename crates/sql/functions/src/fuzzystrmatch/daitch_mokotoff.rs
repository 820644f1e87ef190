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

/// One way to pronounce the beginning of a name.
#[derive(Default, PartialEq, Eq)]
struct Reading {
    code: String,
    /// The last digit of the last sound, which the next sound does not repeat.
    last: Option<char>,
    /// Whether the last sound was coded as one before a vowel; `None` at the start.
    is_before_vowel: Option<bool>,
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

impl Reading {
    fn followed_by(&self, sound: &Sound, is_before_vowel: bool) -> Self {
        let digits = match (self.is_before_vowel, is_before_vowel) {
            (None, _) => sound[0],
            (Some(_), true) => sound[1],
            (Some(_), false) => sound[2],
        };
        let new = self
            .last
            .and_then(|last| digits.strip_prefix(last))
            .unwrap_or(digits);
        Self {
            code: format!("{}{new}", self.code),
            last: digits.chars().next_back(),
            is_before_vowel: Some(is_before_vowel),
        }
    }
}

/// The codes of a name; `None` if it has no letters.
pub(super) fn codes(name: &str) -> Option<Vec<String>> {
    let letters = String::from_iter(name.chars().paced().filter_map(letter));
    let mut rest = letters.as_str();
    let mut current = Some(take_sounds(&mut rest)?);
    let (mut complete, mut readings) = (Vec::new(), vec![Reading::default()]);
    while let Some(sounds) = current.filter(|_| !readings.is_empty()) {
        current = take_sounds(&mut rest);
        let next_kinds = current.map_or(vec![false], |next| next.iter().map(is_vowel).collect());
        for reading in std::mem::take(&mut readings) {
            let fits = |sound: &&Sound| reading.is_before_vowel.is_none_or(|kind| kind == is_vowel(sound));
            for sound in sounds.iter().filter(fits) {
                for longer in next_kinds.iter().map(|kind| reading.followed_by(sound, *kind)) {
                    tick(256 + readings.len());
                    if longer.code.len() >= CODE_LENGTH {
                        add(&mut complete, longer.code[..CODE_LENGTH].to_owned());
                    } else {
                        add(&mut readings, longer);
                    }
                }
            }
        }
    }
    for Reading { code, .. } in readings {
        add(&mut complete, format!("{code:0<CODE_LENGTH$}"));
    }
    Some(complete)
}

fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
