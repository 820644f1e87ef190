//! Double Metaphone. `rphonetic` departs from the published algorithm, which PostgreSQL follows, in
//! a few spellings. It gets those in a form with the same sound.

use meridian_sql_types::interrupt::Pace;
use rphonetic::DoubleMetaphone;

const CODE_LENGTH: usize = 4;
/// The library cannot be interrupted, so it gets only so much of a text. A code is complete after a
/// few consonants.
const MAX_BYTES: usize = 4_096;

/// The primary and the alternate code.
pub(super) fn codes(text: &str) -> (String, String) {
    let mut word = letters(text);
    respell(&mut word);
    let word = String::from_utf8_lossy(&word);
    let codes = DoubleMetaphone::new(Some(CODE_LENGTH)).double_metaphone(&word);
    let mut primary = codes.primary();
    // The R of a French ending is silent in short words too.
    if word.len() <= 4 && word.ends_with("IER") && !word.contains(['W', 'K']) {
        primary.pop();
    }
    // The library has a space for a final J.
    (primary, codes.alternate().trim_end().to_owned())
}

/// The text in upper-case ASCII. `?` stands for what has no sound, but must not be trimmed.
fn letters(text: &str) -> Vec<u8> {
    let letter = |(at, byte): (usize, u8)| match byte {
        // PostgreSQL takes these bytes of UTF-8 for Ç and Ñ of Latin-1.
        0xc7 => b'S',
        0xd1 => b'N',
        b' ' if at > 0 => byte,
        _ if byte.is_ascii_graphic() => byte.to_ascii_uppercase(),
        _ => b'?',
    };
    let mut word = Vec::from_iter(text.bytes().take(MAX_BYTES).paced().enumerate().map(letter));
    if word.ends_with(b" ") {
        word.push(b'?');
    }
    word
}

fn respell(word: &mut Vec<u8>) {
    // This W sounds both as the start of the word and as that of a Polish ending.
    if word.starts_with(b"WICZ") || word.starts_with(b"WITZ") {
        word.splice(..0, *b"WA");
    }
    let is_germanic = word.starts_with(b"VAN ") || word.starts_with(b"VON ");
    for at in 0..word.len() {
        let is_in_cluster = match word[..at] {
            // These pairs are a sound of their own, as in Van Assche.
            [.., b'S', b'S'] | [.., b'D' | b'T', b'T'] => false,
            [.., b'C' | b'S' | b'T'] => true,
            _ => false,
        };
        match word[at..] {
            // Only a final GIER is French.
            [b'G', b'I', b'E', b'R', next, ..] if at > 0 && next != b' ' => word[at + 2] = b'I',
            [b'C', b'H', b'A', b'E', ..] => {}
            // CH is hard in these places.
            [b'C', b'H', b'S' | b'T', ..] if at < 2 && !is_in_cluster => word[at + 1] = b'Q',
            [b'C', b'H', ..] if is_germanic && !is_in_cluster => word[at + 1] = b'Q',
            _ => {}
        }
    }
}
