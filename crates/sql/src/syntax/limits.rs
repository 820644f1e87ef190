//! Refuses texts that would need too much memory or stack, before they are parsed.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// The longest text of statements. Data of this size belongs into COPY.
const MAX_TEXT: usize = 16 << 20;
/// The most words, numbers and symbols in a text. Each takes some 500 bytes once it is parsed.
const MAX_TOKENS: usize = 500_000;
/// The most tokens between two commas, without those in parentheses. A chain of operators becomes a
/// tree as deep as it is long, and every walk through the tree needs stack for each level.
const MAX_CHAIN: usize = 10_000;

/// Refuses a text that is too long. It counts tokens roughly, because making them takes memory.
pub(super) fn check_text(text: &str) -> SqlResult<()> {
    let too_long = |what: String| {
        SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what)
            .hint("Use COPY for large amounts of data, or parameters with arrays.")
    };
    if text.len() > MAX_TEXT {
        let what = format!("the text of a statement may have at most {} MiB", MAX_TEXT >> 20);
        return Err(too_long(what));
    }
    if text.len() > MAX_TOKENS && tokens(text) > MAX_TOKENS {
        let what = format!("a statement may have at most {MAX_TOKENS} words, numbers and symbols");
        return Err(too_long(what));
    }
    Ok(())
}

/// About how many tokens a text has, unless it is too long.
pub(crate) fn count_tokens(text: &str) -> SqlResult<usize> {
    check_text(text).map(|()| tokens(text))
}

/// About how many tokens a text has. Four blanks count as one, because nothing is made of them.
fn tokens(text: &str) -> usize {
    let bytes = text.as_bytes();
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii();
    let (mut quarters, mut at) = (0, 0);
    while let Some(byte) = bytes.get(at) {
        let rest = bytes.get(at..).unwrap_or_default();
        let length = match byte {
            b'\'' | b'"' => {
                let before = |by: usize| at.checked_sub(by).and_then(|place| bytes.get(place));
                let is_word = before(2).is_some_and(|byte| is_part(*byte));
                quoted(rest, *byte, matches!(before(1), Some(b'e' | b'E')) && !is_word)
            }
            b'-' if rest.starts_with(b"--") => rest.iter().position(|byte| *byte == b'\n'),
            b'/' if rest.starts_with(b"/*") => comment(rest),
            b'$' => in_dollars(rest),
            byte if is_part(*byte) => rest.iter().position(|byte| !is_part(*byte)),
            _ => Some(1),
        };
        quarters += if byte.is_ascii_whitespace() { 1 } else { 4 };
        at += length.unwrap_or(rest.len()).max(1);
    }
    quarters / 4
}

/// The length of a comment, which may contain others.
fn comment(text: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0_usize, 0);
    loop {
        let next = text.get(at..at + 2)?;
        match next {
            b"/*" => depth += 1,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 2;
        if depth == 0 {
            return Some(at);
        }
    }
}

/// The length of a quoted text.
fn quoted(text: &[u8], quote: u8, has_escapes: bool) -> Option<usize> {
    let mut is_escaped = false;
    let end = text.iter().skip(1).position(|byte| {
        let is_end = *byte == quote && !is_escaped;
        is_escaped = has_escapes && *byte == b'\\' && !is_escaped;
        is_end
    });
    end.map(|end| end + 2)
}

/// The length of a text in `$tag$`. 1 if it is something else, such as a parameter.
fn in_dollars(text: &[u8]) -> Option<usize> {
    let is_tag = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let length = text.iter().skip(1).position(|byte| !is_tag(byte)).unwrap_or(0) + 2;
    let tag = text.get(..length).filter(|tag| tag.ends_with(b"$"));
    let Some(tag) = tag else { return Some(1) };
    let body = text.get(length..).unwrap_or_default();
    let end = body.windows(length).position(|end| end == tag);
    end.map(|end| end + 2 * length)
}

/// Refuses chains of operators that are too long.
pub(super) fn check_chains(tokens: &[TokenWithSpan]) -> SqlResult<()> {
    if tokens.len() <= MAX_CHAIN {
        return Ok(());
    }
    let mut outside = Vec::new();
    let mut length = 0_usize;
    for found in tokens {
        let word = match &found.token {
            Token::Word(word) if word.quote_style.is_none() => word.value.to_ascii_uppercase(),
            _ => String::new(),
        };
        match (&found.token, word.as_str()) {
            (Token::Whitespace(_), _) => {}
            (Token::LParen | Token::LBracket, _) | (_, "CASE") => {
                outside.push(length + 1);
                length = 0;
            }
            (Token::RParen | Token::RBracket, _) | (_, "END") => length = outside.pop().unwrap_or(0) + 1,
            // Each part of a list or of CASE is a tree of its own.
            (Token::Comma, _) | (_, "WHEN" | "THEN" | "ELSE") => length = 0,
            (Token::SemiColon, _) => {
                outside.clear();
                length = 0;
            }
            _ => length += 1,
        }
        if length > MAX_CHAIN {
            let what = "an expression or a chain of queries is too long";
            return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what).hint(format!(
                "At most {MAX_CHAIN} words and symbols can follow each other without a comma. \
                 For many values, use IN or = ANY (…)."
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::error::state;

    fn code(text: &str) -> Option<&'static str> {
        crate::syntax::parse(text).err().map(|error| error.code)
    }

    #[test]
    fn long_texts_and_long_chains_are_refused() {
        assert_eq!(
            code(&format!("SELECT 1{}", "+1".repeat(1_000_000))),
            Some(state::PROGRAM_LIMIT_EXCEEDED)
        );
        for part in ["+1", " OR true", "::int", " UNION SELECT 1"] {
            let text = format!("SELECT 1{}", part.repeat(10_000));
            assert_eq!(code(&text), Some(state::STATEMENT_TOO_COMPLEX), "{part}");
        }
        // Quotes in comments and escapes hide nothing.
        for start in [
            "/*'*/",
            "/* /* */ ' */",
            r"date'\',",
            "-- '\n",
            r"E'\'',",
            "$$'$$,",
            "$1,",
        ] {
            let text = format!("SELECT {start} 1{}", ", 1".repeat(400_000));
            assert_eq!(code(&text), Some(state::PROGRAM_LIMIT_EXCEEDED), "{start}");
        }
        let nested = format!("SELECT {}1{}", "(".repeat(10_000), ")".repeat(10_000));
        assert_eq!(code(&nested), Some(state::STATEMENT_TOO_COMPLEX));
    }

    #[test]
    fn long_lists_are_no_chains() {
        let list = "1, ".repeat(100_000);
        assert_eq!(code(&format!("SELECT a IN ({list} 1)")), None);
        let cases = "WHEN a = 1 THEN 'x' ".repeat(20_000);
        assert_eq!(code(&format!("SELECT CASE {cases} END")), None);
        assert_eq!(code(&format!("SELECT '{}'", "x,".repeat(4 << 20))), None);
    }
}
