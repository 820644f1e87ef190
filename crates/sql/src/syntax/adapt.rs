//! Rewrites tokens for what the parser does not know, with ones that it does.
//!
//! | PostgreSQL | the parser gets |
//! |---|---|
//! | `a ISNULL` | `a IS NULL` |
//! | strings on lines of their own | one string |
//! | `BETWEEN SYMMETRIC a AND b` | `BETWEEN !!a AND b` |
//! | `(t).*`, `TABLE t` | `t.*`, `SELECT * FROM t` |
//! | `ON CONFLICT (lower(a))` | `ON CONFLICT ("lower(a)")` |
//! | `SET a[1] = 2` | `SET "a[1]" = 2` |
//! | `ROWS FROM (f(), g())` | `"ROWS FROM"(f(), g())` |
//! | `(ORDER BY a ROWS … EXCLUDE TIES)` | `("EXCLUDE TIES" ORDER BY a ROWS …)`, like the name of a window |
//! | `GROUP BY DISTINCT a` | `GROUP BY "GROUP BY DISTINCT", a` |
//! | `= ANY (VALUES …)` | `= ANY (WITH "VALUES" AS (SELECT 1) VALUES …)` |
//! | `OPERATOR(pg_catalog.=) ANY` | `= ANY` |
//! | `(LIKE t INCLUDING ALL)` | `("LIKE clause INCLUDING ALL" int REFERENCES t)`, like a column |
//! | `SELECT 1 FOR UPDATE` | `SELECT 1 WHERE TRUE FOR UPDATE`, because `for` could be an alias |
//! | `FETCH FIRST (1 + 1) ROWS` | `FETCH FIRST '1 + 1' ROWS` |
//! | `FOR NO KEY UPDATE`, `FOR KEY SHARE` | `FOR UPDATE`, `FOR SHARE` |
//! | `BEGIN READ ONLY, DEFERRABLE` | `BEGIN READ ONLY`, because no transaction waits for others |

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::text::token_text;

/// The function that stands for ROWS FROM.
pub(crate) const ROWS_FROM: &str = "ROWS FROM";
/// The beginning of the name of the column that stands for LIKE. Then follow its options.
pub(crate) const LIKE: &str = "LIKE clause ";
/// The first key of GROUP BY DISTINCT.
pub(crate) const DISTINCT_SETS: &str = "GROUP BY DISTINCT";
/// The beginning of the name of a window whose frame leaves out rows. Then follow which ones, and
/// the name of the window that it extends.
pub(crate) const EXCLUDE: &str = "EXCLUDE ";

/// Rewrites the tokens of a text.
pub(super) fn adapt(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut adapter = Adapter {
        adapted: Vec::with_capacity(tokens.len()),
        rest: tokens.into_iter(),
        before: None,
        last: None,
        depth: 0,
        targets: None,
    };
    while let Some(found) = adapter.rest.next() {
        adapter.take(found);
    }
    adapter.adapted
}

struct Adapter {
    adapted: Vec<TokenWithSpan>,
    rest: std::vec::IntoIter<TokenWithSpan>,
    /// The last two tokens that are not blank, as places in `adapted`.
    before: Option<usize>,
    last: Option<usize>,
    /// In how many parentheses the next token stands.
    depth: usize,
    /// The depth of the list after SET, while it lasts.
    targets: Option<usize>,
}

fn is_blank(found: &TokenWithSpan) -> bool {
    matches!(found.token, Token::Whitespace(_))
}

fn is_word(found: Option<&TokenWithSpan>, text: &str) -> bool {
    matches!(found.map(|found| &found.token), Some(Token::Word(word))
        if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
}

fn is_one_of(found: Option<&TokenWithSpan>, words: &[&str]) -> bool {
    words.iter().any(|text| is_word(found, text))
}

impl Adapter {
    /// A token that comes later, without blanks.
    fn ahead(&self, place: usize) -> Option<&TokenWithSpan> {
        self.rest
            .as_slice()
            .iter()
            .filter(|found| !is_blank(found))
            .nth(place)
    }

    fn are_ahead(&self, words: &[&str]) -> bool {
        let mut words = words.iter().enumerate();
        words.all(|(place, text)| is_word(self.ahead(place), text))
    }

    /// Leaves out the next tokens that are not blank.
    fn skip(&mut self, count: usize) {
        let mut skipped = 0;
        while skipped < count {
            match self.rest.next() {
                Some(found) => skipped += usize::from(!is_blank(&found)),
                None => return,
            }
        }
    }

    fn push(&mut self, found: TokenWithSpan) {
        let is_blank = is_blank(&found);
        self.adapted.push(found);
        if !is_blank {
            self.before = self.last;
            self.last = Some(self.adapted.len() - 1);
        }
    }

    fn take(&mut self, found: TokenWithSpan) {
        match found.token {
            Token::LParen => self.depth += 1,
            Token::RParen => self.depth = self.depth.saturating_sub(1),
            Token::SemiColon => (self.depth, self.targets) = (0, None),
            _ => {}
        }
        let previous = self.last.and_then(|place| self.adapted.get(place));
        let before = self.before.and_then(|place| self.adapted.get(place));
        let follows = |token: &Token| previous.is_some_and(|previous| previous.token == *token);
        let span = found.span;
        let with = |token: Token| TokenWithSpan { token, span };
        let all = |tokens: Vec<Token>| tokens.into_iter().map(with).collect::<Vec<_>>();
        let keyword = Token::make_keyword;
        let quoted = |name: &str| Token::make_word(name, Some('"'));
        let this = Some(&found);
        let replaced = if is_word(this, "isnull") && !follows(&Token::Period) {
            all(vec![keyword("IS"), keyword("NULL")])
        } else if let (Token::SingleQuotedString(text), Some(Token::SingleQuotedString(_))) =
            (&found.token, previous.map(|found| &found.token))
            && previous.is_some_and(|previous| previous.span.end.line < span.start.line)
        {
            let text = text.clone();
            let last = self.last.and_then(|place| self.adapted.get_mut(place));
            if let Some(Token::SingleQuotedString(first)) = last.map(|found| &mut found.token) {
                first.push_str(&text);
            }
            return;
        } else if is_word(this, "symmetric") && is_word(previous, "between") {
            // A prefix operator that PostgreSQL does not have marks the lower bound.
            all(vec![Token::DoubleExclamationMark])
        } else if is_word(this, "asymmetric") && is_word(previous, "between") {
            // That is what BETWEEN means without it.
            return;
        } else if found.token == Token::Mul && is_row_in_parentheses(&self.adapted) {
            let end = self.adapted.len();
            self.adapted.remove(end - 2);
            self.adapted.remove(end - 4);
            vec![found]
        } else if found.token == Token::LParen && is_word(previous, "conflict") && is_word(before, "on") {
            self.push(found);
            expressions_as_names(&mut self.rest, &mut self.adapted);
            self.depth -= 1;
            (self.before, self.last) = (self.last, Some(self.adapted.len() - 1));
            return;
        } else if found.token == Token::LParen
            && is_one_of(previous, &["first", "next"])
            && is_word(before, "fetch")
        {
            let text = self.in_parentheses();
            all(vec![Token::SingleQuotedString(text)])
        } else if is_word(this, "sequence")
            && follows(&Token::LParen)
            && is_word(self.ahead(0), "name")
            && !self.is_added_identity()
        {
            // The parser has no place for the name, so the sequence gets the usual one.
            self.skip_name();
            return;
        } else if is_word(this, "like")
            && (follows(&Token::LParen) || follows(&Token::Comma))
            && self.is_in_table_elements()
        {
            all(self.like_as_column())
        } else if is_word(this, "operator")
            && let Some((symbol, count)) = self.quantified_operator()
        {
            self.skip(count);
            vec![symbol]
        } else if is_word(this, "table") && (begins_query(previous) || is_word(before, "into")) {
            all(vec![keyword("SELECT"), Token::Mul, keyword("FROM")])
        } else if is_word(this, "rows")
            && is_word(self.ahead(0), "from")
            && self.ahead(1).is_some_and(|found| found.token == Token::LParen)
        {
            self.skip(1);
            all(vec![quoted(ROWS_FROM)])
        } else if is_word(previous, "by") && is_word(before, "group") && is_word(this, "distinct") {
            all(vec![quoted(DISTINCT_SETS), Token::Comma])
        } else if is_word(previous, "by") && is_word(before, "group") && is_word(this, "all") {
            // That is what GROUP BY means without it.
            return;
        } else if is_word(this, "values")
            && follows(&Token::LParen)
            && is_one_of(before, &["any", "all", "some"])
        {
            let mut tokens = vec![keyword("WITH"), quoted("VALUES"), keyword("AS"), Token::LParen];
            tokens.extend([keyword("SELECT"), number("1"), Token::RParen, keyword("VALUES")]);
            all(tokens)
        } else if is_word(this, "exclude")
            && let Some(left_out) = self.left_out()
        {
            self.skip(left_out.split(' ').count());
            if left_out != "NO OTHERS" {
                self.name_window(left_out, span);
            }
            return;
        } else if is_word(this, "deferrable") && self.is_transaction_mode() {
            self.leave_out_mode();
            return;
        } else if is_word(this, "for") && self.locks() {
            let mut tokens = Vec::new();
            if self.is_in_select_list() {
                tokens.extend([keyword("WHERE"), keyword("TRUE")]);
            }
            while is_one_of(self.ahead(0), &["no", "key"]) {
                self.skip(1);
            }
            tokens.push(keyword("FOR"));
            all(tokens)
        } else if self.targets == Some(self.depth)
            && matches!(found.token, Token::Word(_))
            && (is_word(previous, "set") || follows(&Token::Comma))
            && let Some(count) = self.subscripts()
        {
            let parts = self
                .rest
                .by_ref()
                .take(count)
                .map(|found| token_text(&found.token));
            let name = token_text(&found.token) + &parts.collect::<String>();
            all(vec![quoted(name.trim())])
        } else {
            if is_word(this, "set") {
                self.targets = Some(self.depth);
            } else if is_one_of(this, &["from", "where", "returning"]) && self.targets == Some(self.depth) {
                self.targets = None;
            }
            vec![found]
        };
        replaced.into_iter().for_each(|found| self.push(found));
    }

    /// Takes the tokens up to the parenthesis that closes the one before them, as text.
    fn in_parentheses(&mut self) -> String {
        let (mut text, mut depth) = (String::new(), 1);
        for found in self.rest.by_ref() {
            match found.token {
                Token::LParen => depth += 1,
                Token::RParen => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                break;
            }
            text.push_str(&token_text(&found.token));
        }
        self.depth = self.depth.saturating_sub(1);
        text
    }

    /// Whether the next token stands in the list of columns of CREATE TABLE.
    fn is_in_table_elements(&self) -> bool {
        let statement = self.adapted.rsplit(|found| found.token == Token::SemiColon);
        let mut words = statement.take(1).flatten().filter(|found| !is_blank(found));
        self.depth == 1
            && is_word(words.next(), "create")
            && words.take(3).any(|found| is_word(Some(found), "table"))
    }

    /// Takes the table and the options after LIKE.
    fn like_as_column(&mut self) -> Vec<Token> {
        const OPTIONS: [&str; 10] = [
            "all",
            "comments",
            "compression",
            "constraints",
            "defaults",
            "generated",
            "identity",
            "indexes",
            "statistics",
            "storage",
        ];
        let mut count = 1;
        while self
            .ahead(count)
            .is_some_and(|found| found.token == Token::Period)
            && count < 5
        {
            count += 2;
        }
        let table: Vec<Token> = (0..count)
            .filter_map(|place| Some(self.ahead(place)?.token.clone()))
            .collect();
        self.skip(count);
        let mut name = LIKE.to_owned();
        while is_one_of(self.ahead(0), &["including", "excluding"]) && is_one_of(self.ahead(1), &OPTIONS) {
            let words = (0..2).filter_map(|place| self.ahead(place));
            name.extend(words.map(|found| format!("{} ", found.token).to_uppercase()));
            self.skip(2);
        }
        let column = [
            Token::make_word(&name, Some('"')),
            Token::make_keyword("INT"),
            Token::make_keyword("REFERENCES"),
        ];
        column.into_iter().chain(table).collect()
    }

    /// The operator in `(pg_catalog.=)` if that follows before ANY or ALL, and its count of tokens.
    fn quantified_operator(&self) -> Option<(TokenWithSpan, usize)> {
        let is = |place: usize, token: Token| self.ahead(place).is_some_and(|found| found.token == token);
        let has_schema = is_word(self.ahead(1), "pg_catalog") && is(2, Token::Period);
        let place = if has_schema { 3 } else { 1 };
        let is_quantified = is(0, Token::LParen)
            && is(place + 1, Token::RParen)
            && is_one_of(self.ahead(place + 2), &["any", "all", "some"]);
        let symbol = self.ahead(place).filter(|_| is_quantified)?;
        Some((symbol.clone(), place + 2))
    }

    /// Whether the tokens end with `ADD GENERATED … AS IDENTITY (`, which `extension` parses.
    fn is_added_identity(&self) -> bool {
        let last = self.adapted.iter().rev().filter(|found| !is_blank(found));
        let mut before = last
            .take(7)
            .skip_while(|found| !is_word(Some(found), "generated"));
        is_word(before.nth(1), "add")
    }

    /// Leaves out the rest of `SEQUENCE NAME schema.name`.
    fn skip_name(&mut self) {
        let mut words = 0;
        while words < 2 || !self.rest.as_slice().first().is_none_or(is_blank) {
            match self.rest.next() {
                Some(skipped) => words += usize::from(matches!(skipped.token, Token::Word(_))),
                None => break,
            }
        }
    }

    /// What EXCLUDE leaves out of a frame, if that follows.
    fn left_out(&self) -> Option<&'static str> {
        let all = ["CURRENT ROW", "GROUP", "TIES", "NO OTHERS"];
        all.into_iter().find(|text| {
            let words: Vec<&str> = text.split(' ').collect();
            let end = self.ahead(words.len());
            self.are_ahead(&words) && end.is_some_and(|found| found.token == Token::RParen)
        })
    }

    /// Puts what a frame leaves out where the parser expects the name of a window: after the
    /// parenthesis that is open.
    fn name_window(&mut self, left_out: &str, span: sqlparser::tokenizer::Span) {
        let mut depth = 0;
        let open = self.adapted.iter().rposition(|found| match found.token {
            Token::RParen => {
                depth += 1;
                false
            }
            Token::LParen if depth > 0 => {
                depth -= 1;
                false
            }
            _ => found.token == Token::LParen,
        });
        let Some(open) = open else { return };
        let first = self
            .adapted
            .iter_mut()
            .skip(open + 1)
            .find(|found| !is_blank(found));
        let begins = ["partition", "order", "range", "rows", "groups"];
        if let Some(first) = first
            && !is_one_of(Some(&*first), &begins)
            && let Token::Word(word) = &first.token
        {
            let base = match word.quote_style {
                Some(_) => word.value.clone(),
                None => word.value.to_lowercase(),
            };
            first.token = Token::make_word(&format!("{EXCLUDE}{left_out} {base}"), Some('"'));
            return;
        }
        let token = Token::make_word(&format!("{EXCLUDE}{left_out}"), Some('"'));
        self.adapted.insert(open + 1, TokenWithSpan { token, span });
        for place in [&mut self.before, &mut self.last].into_iter().flatten() {
            *place += usize::from(*place > open);
        }
    }

    /// Whether the statement so far is BEGIN, START TRANSACTION or SET TRANSACTION.
    fn is_transaction_mode(&self) -> bool {
        let statement = self.adapted.rsplit(|found| found.token == Token::SemiColon);
        let mut words = statement.take(1).flatten().filter(|found| !is_blank(found));
        let first = words.next();
        is_one_of(first, &["begin", "start"])
            || is_word(first, "set") && is_one_of(words.next(), &["transaction", "session"])
    }

    /// Leaves out a mode that means nothing here, with its NOT and a comma.
    fn leave_out_mode(&mut self) {
        let is_comma = |found: Option<&TokenWithSpan>| found.is_some_and(|found| found.token == Token::Comma);
        let last = |tokens: &[TokenWithSpan]| tokens.iter().rposition(|found| !is_blank(found));
        if is_word(
            last(&self.adapted).and_then(|place| self.adapted.get(place)),
            "not",
        ) {
            self.adapted.truncate(last(&self.adapted).unwrap_or_default());
        }
        if is_comma(self.ahead(0)) {
            self.skip(1);
        } else if is_comma(last(&self.adapted).and_then(|place| self.adapted.get(place))) {
            self.adapted.truncate(last(&self.adapted).unwrap_or_default());
        }
        self.last = last(&self.adapted);
        self.before = self.last.and_then(|place| last(self.adapted.get(..place)?));
    }

    /// Whether what follows FOR is a lock.
    fn locks(&self) -> bool {
        let kinds: [&[&str]; 4] = [
            &["update"],
            &["share"],
            &["no", "key", "update"],
            &["key", "share"],
        ];
        kinds.iter().any(|words| self.are_ahead(words))
    }

    /// Whether the query has only a select list so far.
    fn is_in_select_list(&self) -> bool {
        let mut depth = 0_usize;
        for found in self.adapted.iter().rev() {
            match found.token {
                Token::RParen => depth += 1,
                Token::LParen if depth == 0 => return false,
                Token::LParen => depth -= 1,
                _ if depth > 0 => {}
                _ if is_word(Some(found), "select") => return true,
                _ if is_one_of(
                    Some(found),
                    &["from", "where", "group", "having", "order", "limit", "offset"],
                ) =>
                {
                    return false;
                }
                _ => {}
            }
        }
        false
    }

    /// How many of the next tokens are the subscripts of a column to which a value is assigned.
    fn subscripts(&self) -> Option<usize> {
        let (mut depth, mut has_any) = (0_usize, false);
        for (place, found) in self.rest.as_slice().iter().enumerate() {
            match found.token {
                Token::LBracket => (depth, has_any) = (depth + 1, true),
                Token::RBracket => depth = depth.checked_sub(1)?,
                Token::Eq if depth == 0 => return has_any.then_some(place),
                Token::SemiColon => return None,
                _ if depth > 0 || is_blank(found) => {}
                _ => return None,
            }
        }
        None
    }
}

fn number(digits: &str) -> Token {
    Token::Number(digits.to_owned(), false)
}

fn begins_query(previous: Option<&TokenWithSpan>) -> bool {
    match previous.map(|found| &found.token) {
        None | Some(Token::SemiColon | Token::LParen) => true,
        _ => is_one_of(previous, &["union", "intersect", "except", "all"]),
    }
}

/// Whether the tokens end with `(name).`
fn is_row_in_parentheses(tokens: &[TokenWithSpan]) -> bool {
    let last = tokens.iter().rev().take(4).map(|found| &found.token);
    matches!(
        last.collect::<Vec<_>>().as_slice(),
        [Token::Period, Token::RParen, Token::Word(_), Token::LParen]
    )
}

/// The parser knows only columns after ON CONFLICT, so it gets expressions as quoted names.
fn expressions_as_names(rest: &mut impl Iterator<Item = TokenWithSpan>, adapted: &mut Vec<TokenWithSpan>) {
    let mut depth = 0;
    let mut part: Vec<TokenWithSpan> = Vec::new();
    let mut finish = |part: &mut Vec<TokenWithSpan>| {
        let has_call = part.iter().any(|found| found.token == Token::LParen);
        match part.first().filter(|_| has_call).map(|first| first.span) {
            None => adapted.append(part),
            Some(span) => {
                let text: String = part.drain(..).map(|found| token_text(&found.token)).collect();
                let token = Token::make_word(text.trim(), Some('"'));
                adapted.push(TokenWithSpan { token, span });
            }
        }
    };
    for found in rest {
        match found.token {
            Token::LParen => depth += 1,
            Token::RParen if depth > 0 => depth -= 1,
            Token::RParen | Token::Comma if depth == 0 => {
                let is_end = found.token == Token::RParen;
                finish(&mut part);
                part.push(found);
                finish(&mut part);
                if is_end {
                    return;
                }
                continue;
            }
            _ => {}
        }
        part.push(found);
    }
    finish(&mut part);
}
