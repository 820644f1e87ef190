//! Lawrence Philips's Metaphone, in the variant whose codes PostgreSQL gives.

/// The code of a word. It has `0` for TH and `X` for SH, and a vowel only at its start.
pub(super) fn code(word: &str) -> String {
    let word = word.to_ascii_uppercase().into_bytes();
    let first = word
        .iter()
        .position(u8::is_ascii_alphabetic)
        .unwrap_or(word.len());
    let (start, taken) = match word[first..] {
        [b'A', b'E', ..] => (Some(b'E'), 2),
        [b'G' | b'K' | b'P', b'N', ..] => (Some(b'N'), 2),
        [b'W', second @ (b'H' | b'R'), ..] => (Some(second), 2),
        [b'W', second, ..] if is_vowel(second) => (Some(b'W'), 2),
        [b'X', ..] => (Some(b'S'), 1),
        [vowel, ..] if is_vowel(vowel) => (Some(vowel), 1),
        _ => (None, 0),
    };
    let (mut code, mut at) = (String::from_iter(start.map(char::from)), first + taken);
    while at < word.len() {
        let (sound, taken) = sound(&word[..at], &word[at..]);
        code.push_str(sound);
        at += taken;
    }
    code
}

fn is_vowel(letter: u8) -> bool {
    b"AEIOU".contains(&letter)
}

/// The sound with which `rest` begins, and the number of its letters.
fn sound(before: &[u8], rest: &[u8]) -> (&'static str, usize) {
    let back = |distance: usize| before.iter().nth_back(distance - 1).copied().unwrap_or_default();
    let last = back(1);
    match *rest {
        [letter, ..] if letter == last && letter != b'C' => ("", 1),
        [b'B', ..] if last == b'M' => ("", 1),
        [b'C', b'I', b'A', ..] | [b'S' | b'T', b'I', b'A' | b'O', ..] => ("X", 1),
        [b'C', b'E' | b'I' | b'Y', ..] => (if last == b'S' { "" } else { "S" }, 1),
        [b'C', b'H', ..] if last == b'S' || rest.starts_with(b"CHR") => ("K", 2),
        [b'C' | b'S', b'H', ..] => ("X", 2),
        [b'D', b'G', b'E' | b'I' | b'Y', ..] => ("J", 2),
        [b'G', b'H', ..] if b"BDH".contains(&back(3)) || back(4) == b'H' => ("", 1),
        [b'G', b'H', ..] => ("F", 2),
        [b'G', b'N'] | [b'G', b'N', b'E', b'D', ..] => ("", 1),
        [b'G', b'N', next, ..] if !next.is_ascii_alphabetic() => ("", 1),
        [b'G', b'E' | b'I' | b'Y', ..] | [b'J', ..] => ("J", 1),
        [b'H', next, ..] if is_vowel(next) && !b"CGPST".contains(&last) => ("H", 1),
        [b'K', ..] if last == b'C' => ("", 1),
        [b'P', b'H', ..] | [b'F' | b'V', ..] => ("F", 1),
        [b'S', b'C', b'H', b'W', ..] => ("X", 3),
        [b'T', b'H', ..] => ("0", 2),
        [b'W', next, ..] if is_vowel(next) => ("W", 1),
        [b'Y', next, ..] if is_vowel(next) => ("Y", 1),
        [b'B', ..] => ("B", 1),
        [b'C' | b'G' | b'K' | b'Q', ..] => ("K", 1),
        [b'D' | b'T', ..] => ("T", 1),
        [b'L', ..] => ("L", 1),
        [b'M', ..] => ("M", 1),
        [b'N', ..] => ("N", 1),
        [b'P', ..] => ("P", 1),
        [b'R', ..] => ("R", 1),
        [b'S' | b'Z', ..] => ("S", 1),
        [b'X', ..] => ("KS", 1),
        _ => ("", 1),
    }
}
