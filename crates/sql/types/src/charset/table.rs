//! Which byte sequences each character set has, and which characters they stand for.
//!
//! The characters come from `encoding_rs`, which follows web browsers. Each definition lists where
//! PostgreSQL differs. A *code* is a sequence as a number, with its first byte highest.

use std::collections::HashMap;
use std::sync::OnceLock;

use encoding_rs::Encoding;

/// How bytes form characters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Utf8,
    SingleByte,
    /// Two bytes from a1 on.
    Euc,
    /// The same, also after 8e or 8f.
    EucJp,
    ShiftJis,
    /// A byte from 80 on, and any other.
    DoubleByte,
    Gb18030,
    Unsupported,
}

impl Form {
    /// The length of the character with which the bytes begin; at least 1.
    pub(super) fn length(self, bytes: &[u8]) -> usize {
        match (self, bytes) {
            (Self::Utf8, [0xc0..=0xdf, ..]) => 2,
            (Self::Utf8, [0xe0..=0xef, ..]) | (Self::EucJp, [0x8f, ..]) => 3,
            (Self::Utf8, [0xf0..=0xf7, ..]) | (Self::Gb18030, [0x80..=0xff, b'0'..=b'9', ..]) => 4,
            (Self::Utf8 | Self::SingleByte | Self::Unsupported, _)
            | (Self::ShiftJis, [0xa1..=0xdf, ..])
            | (_, [] | [0..=0x7f, ..]) => 1,
            _ => 2,
        }
    }

    /// For a sequence of that length, in any form but UTF-8.
    pub(super) fn is_well_formed(self, sequence: &[u8]) -> bool {
        matches!(
            (self, sequence),
            (_, [1..=0xff])
                | (Self::Euc | Self::EucJp, [0xa1..=0xfe, 0xa1..=0xfe])
                | (Self::EucJp, [0x8e, 0xa1..=0xdf] | [0x8f, 0xa1..=0xfe, 0xa1..=0xfe])
                | (Self::ShiftJis, [0x81..=0x9f | 0xe0..=0xfc, 0x40..=0x7e | 0x80..=0xfc])
                | (Self::DoubleByte, [_, 1..=0xff])
                | (Self::Gb18030, [0x81..=0xfe, 0x40..=0x7e | 0x80..=0xfe] | [0x81..=0xfe, _, 0x81..=0xfe, b'0'..=b'9'])
        )
    }
}

/// The first and the last code of each range.
type Codes = &'static [(u32, u32)];

pub(super) struct Definition {
    /// Its name, and then its aliases.
    pub(super) names: &'static str,
    pub(super) max_length: u8,
    pub(super) form: Form,
    /// The library's name for it.
    label: &'static str,
    /// The library's characters that PostgreSQL lacks, or has elsewhere.
    missing: Codes,
    /// Characters that override the library's.
    changed: &'static [(u32, char)],
    /// Characters that are written like similar ones.
    similar: &'static [(u32, char)],
    /// Codes that are written only for characters without another one.
    duplicates: Codes,
    mapping: OnceLock<Mapping>,
}

const fn define(names: &'static str, max_length: u8, form: Form, label: &'static str) -> Definition {
    Definition {
        names,
        max_length,
        form,
        label,
        missing: &[],
        changed: &[],
        similar: &[],
        duplicates: &[],
        mapping: OnceLock::new(),
    }
}

const fn single(names: &'static str, label: &'static str) -> Definition {
    define(names, 1, Form::SingleByte, label)
}

const fn unsupported(names: &'static str, max_length: u8) -> Definition {
    define(names, max_length, Form::Unsupported, "")
}

impl Definition {
    const fn missing(mut self, codes: Codes) -> Self {
        self.missing = codes;
        self
    }

    const fn changed(mut self, characters: &'static [(u32, char)]) -> Self {
        self.changed = characters;
        self
    }

    const fn similar(mut self, characters: &'static [(u32, char)]) -> Self {
        self.similar = characters;
        self
    }

    const fn duplicates(mut self, codes: Codes) -> Self {
        self.duplicates = codes;
        self
    }
}

/// In the order of PostgreSQL's numbers.
#[rustfmt::skip]
pub(super) static DEFINITIONS: [Definition; 42] = [
    single("SQL_ASCII", ""),
    define("EUC_JP", 3, Form::EucJp, "euc-jp")
        .missing(&[(0xf9a1, 0xfcfe), (0x8f_a2b7, 0x8f_a2b7)])
        .changed(&[(0x8f_a2c3, '\u{ffe4}')])
        .similar(&[(0x8f_a2c3, '\u{a6}')]),
    define("EUC_CN", 3, Form::Euc, "gbk")
        .missing(&[(0xa2a1, 0xa2aa), (0xa2e3, 0xa2e3), (0xa6d9, 0xa6fe), (0xa8bb, 0xa8c0)])
        .changed(&[(0xa1a4, '\u{30fb}'), (0xa1aa, '\u{2015}')]),
    define("EUC_KR", 3, Form::Euc, "euc-kr").changed(&[(0xa2e8, '\u{327e}')]),
    unsupported("EUC_TW", 4),
    unsupported("EUC_JIS_2004", 3),
    define("UTF8 UNICODE", 4, Form::Utf8, ""),
    unsupported("MULE_INTERNAL", 4),
    single("LATIN1 ISO88591", "iso-8859-1"),
    single("LATIN2 ISO88592", "iso-8859-2"),
    single("LATIN3 ISO88593", "iso-8859-3"),
    single("LATIN4 ISO88594", "iso-8859-4"),
    single("LATIN5 ISO88599", "iso-8859-9"),
    single("LATIN6 ISO885910", "iso-8859-10"),
    single("LATIN7 ISO885913", "iso-8859-13"),
    single("LATIN8 ISO885914", "iso-8859-14"),
    single("LATIN9 ISO885915", "iso-8859-15"),
    single("LATIN10 ISO885916", "iso-8859-16"),
    single("WIN1256", "windows-1256"),
    single("WIN1258 ABC TCVN TCVN5712 VSCII", "windows-1258"),
    single("WIN866 ALT", "ibm866"),
    single("WIN874", "windows-874"),
    single("KOI8R KOI8", "koi8-r"),
    single("WIN1251 WIN", "windows-1251"),
    single("WIN1252", "windows-1252"),
    single("ISO_8859_5", "iso-8859-5"),
    single("ISO_8859_6", "iso-8859-6"),
    single("ISO_8859_7", "iso-8859-7"),
    single("ISO_8859_8", "iso-8859-8"),
    single("WIN1250", "windows-1250"),
    single("WIN1253", "windows-1253"),
    single("WIN1254", "windows-1254"),
    single("WIN1255", "windows-1255").missing(&[(0xca, 0xca)]),
    single("WIN1257", "windows-1257"),
    single("KOI8U", "koi8-u").changed(&[(0xae, '\u{255d}'), (0xbe, '\u{256c}')]),
    define("SJIS MSKANJI SHIFTJIS WIN932", 2, Form::ShiftJis, "shift_jis")
        .duplicates(&[(0x8740, 0x879c), (0xed40, 0xeefc)])
        .similar(&[
            (0x8191, '\u{a2}'), (0x8192, '\u{a3}'), (0x5c, '\u{a5}'), (0x81ca, '\u{ac}'),
            (0x8161, '\u{2016}'), (0x7e, '\u{203e}'), (0x817c, '\u{2212}'), (0x8160, '\u{301c}'),
        ]),
    define("BIG5 WIN950", 2, Form::DoubleByte, "big5")
        .missing(&[
            (0x8140, 0xa0fe), (0xa15a, 0xa15a), (0xa1c3, 0xa1c3), (0xa1c5, 0xa1c5), (0xa1fe, 0xa240),
            (0xa2cc, 0xa2cc), (0xa2ce, 0xa2ce), (0xa3c0, 0xa3fe), (0xc6a1, 0xc8fe), (0xf9dd, 0xfefe),
        ])
        .changed(&[
            (0xa145, '\u{2022}'), (0xa14e, '\u{ff64}'), (0xa1c2, '\u{203e}'), (0xa1e3, '\u{223c}'),
            (0xa1f2, '\u{2641}'), (0xa1f3, '\u{2609}'), (0xa241, '\u{ff0f}'), (0xa242, '\u{ff3c}'),
            (0xa244, '\u{a5}'), (0xa246, '\u{a2}'), (0xa247, '\u{a3}'),
        ]),
    define("GBK WIN936", 2, Form::DoubleByte, "gbk")
        .missing(&[
            (0xa2e3, 0xa2e3), (0xa3a0, 0xa3a0), (0xa6d9, 0xa6df), (0xa6ec, 0xa6ed), (0xa6f3, 0xa6f3),
            (0xa8bc, 0xa8bc), (0xa8bf, 0xa8bf), (0xa989, 0xa995), (0xfe50, 0xfea0),
        ])
        .similar(&[(0x80, '\u{20ac}')]),
    define("UHC WIN949", 2, Form::DoubleByte, "euc-kr").changed(&[(0xa2e8, '\u{327e}')]),
    // The library has the edition of 2022, and PostgreSQL 15 that of 2000.
    define("GB18030", 4, Form::Gb18030, "gb18030")
        .missing(&[
            (0xa6d9, 0xa6df), (0xa6ec, 0xa6ed), (0xa6f3, 0xa6f3), (0xfe59, 0xfe59), (0xfe61, 0xfe61),
            (0xfe66, 0xfe67), (0xfe6d, 0xfe6d), (0xfe7e, 0xfe7e), (0xfe90, 0xfe90), (0xfea0, 0xfea0),
        ])
        .changed(&[(0xa3a0, '\u{e5e5}'), (0xa8bc, '\u{e7c7}'), (0x8135_f437, '\u{1e3f}')]),
    unsupported("JOHAB", 3),
    unsupported("SHIFT_JIS_2004", 2),
];

fn contains(codes: Codes, code: u32) -> bool {
    codes.iter().any(|(first, last)| (*first..=*last).contains(&code))
}

fn sequence(code: u32) -> impl Iterator<Item = u8> {
    code.to_be_bytes().into_iter().skip_while(|byte| *byte == 0)
}

/// The one character that a sequence stands for.
fn decoded(library: &'static Encoding, sequence: &[u8]) -> Option<char> {
    let text = library.decode_without_bom_handling_and_without_replacement(sequence)?;
    text.parse().ok()
}

impl Definition {
    pub(super) fn mapping(&self) -> &Mapping {
        self.mapping.get_or_init(|| {
            let library = Encoding::for_label(self.label.as_bytes());
            let codes = match self.form {
                Form::SingleByte => 0x80..=0xff,
                _ => 0x80..=0xfefe,
            };
            let codes = codes.chain((0x8f_a1a1..=0x8f_fefe).filter(|_| self.form == Form::EucJp));
            let known = codes.filter_map(|code| Some((code, self.in_library(library?, code)?)));
            let mut characters: HashMap<u32, char> = known.collect();
            characters.extend(self.changed.iter().copied());
            // The last code of a character counts.
            let mut all = Vec::from_iter(characters.clone());
            all.sort_unstable_by_key(|(code, _)| (contains(self.duplicates, *code), *code));
            let all = all.iter().rev().chain(self.similar);
            Mapping {
                codes: all.map(|(code, character)| (*character, *code)).collect(),
                characters,
                four_bytes: library.filter(|_| self.form == Form::Gb18030),
            }
        })
    }

    fn in_library(&self, library: &'static Encoding, code: u32) -> Option<char> {
        let sequence = Vec::from_iter(sequence(code));
        let is_character =
            self.form.length(&sequence) == sequence.len() && self.form.is_well_formed(&sequence);
        if !is_character || contains(self.missing, code) {
            return None;
        }
        // Browsers read some parts of ISO 8859 as Windows does.
        if self.label.starts_with("iso") && code < 0xa0 {
            return char::from_u32(code);
        }
        let is_private = |character: &char| ('\u{e000}'..='\u{f8ff}').contains(character);
        decoded(library, &sequence)
            .filter(|character| !character.is_control())
            .filter(|character| self.form == Form::Gb18030 || !is_private(character))
    }
}

/// The characters of one character set. ASCII is part of each.
pub(super) struct Mapping {
    characters: HashMap<u32, char>,
    codes: HashMap<char, u32>,
    /// For the sequences of four bytes, which are too many for the maps.
    four_bytes: Option<&'static Encoding>,
}

impl Mapping {
    /// What a well-formed sequence stands for.
    pub(super) fn character(&self, sequence: &[u8]) -> Option<char> {
        let code = sequence.iter().fold(0, |code, byte| code << 8 | u32::from(*byte));
        match self.characters.get(&code) {
            Some(character) => Some(*character),
            None if code < 0x80 => char::from_u32(code),
            None if sequence.len() == 4 => decoded(self.four_bytes?, sequence),
            None => None,
        }
    }

    /// Appends the sequence of a character. Returns whether there is one.
    pub(super) fn append(&self, character: char, out: &mut Vec<u8>) -> bool {
        let (before, buffer) = (out.len(), &mut [0; 4]);
        let text = &*character.encode_utf8(buffer);
        if character.is_ascii() {
            out.extend_from_slice(text.as_bytes());
        } else if let Some(code) = self.codes.get(&character) {
            out.extend(sequence(*code));
        } else if let Some((bytes, _, false)) = self.four_bytes.map(|library| library.encode(text))
            && bytes.len() == 4
        {
            out.extend_from_slice(&bytes);
        }
        out.len() > before
    }
}
