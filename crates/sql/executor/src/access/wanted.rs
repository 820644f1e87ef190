//! What a condition demands of the key of a system relation.

use meridian_sql_ir::plan::KeyTest;
use meridian_sql_ir::system::Wanted;
use meridian_sql_types::Datum;

pub(super) fn wanted(test: KeyTest, value: &Datum) -> Wanted {
    match (test, value, value.as_text()) {
        (KeyTest::Any, Datum::Array(array), _) => Wanted::values(&array.values),
        (KeyTest::Like, _, Some(pattern)) => like(pattern),
        (KeyTest::Regex, _, Some(pattern)) => regex(pattern),
        _ => Wanted::values(std::slice::from_ref(value)),
    }
}

fn like(pattern: &str) -> Wanted {
    let (mut prefix, mut rest) = (String::new(), pattern.chars());
    while let Some(next) = rest.next() {
        match (next, rest.as_str().is_empty()) {
            ('%' | '_', _) | ('\\', true) => return Wanted::Prefix(prefix),
            ('\\', false) => prefix.extend(rest.next()),
            _ => prefix.push(next),
        }
    }
    Wanted::values(&[Datum::text(prefix)])
}

/// Understands `^name…` and psql's `^(name…)$`.
fn regex(pattern: &str) -> Wanted {
    let anchored = pattern.strip_prefix('^').filter(|_| !pattern.contains('|'));
    let body = anchored.unwrap_or_default();
    let group = body.strip_prefix('(').and_then(|inner| inner.strip_suffix(")$"));
    let body = group.filter(|inner| !inner.contains(['(', ')'])).unwrap_or(body);
    let is_plain = |next: char| next.is_alphanumeric() || next == '_';
    let rest = body.trim_start_matches(is_plain);
    let mut prefix = body.strip_suffix(rest).unwrap_or_default().to_owned();
    if rest == "$" || rest.is_empty() && group.is_some() {
        return Wanted::values(&[Datum::text(prefix)]);
    }
    if !rest.is_empty() && !rest.starts_with('.') {
        // A quantifier may make the last character optional.
        prefix.pop();
    }
    Wanted::Prefix(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_demands_a_name_or_its_beginning() {
        let name = |name: &str| Wanted::values(&[Datum::text(name)]);
        let prefix = |prefix: &str| Wanted::Prefix(prefix.to_owned());
        assert_eq!(like(r"a\_b"), name("a_b"));
        assert_eq!(like("ab_c"), prefix("ab"));
        assert_eq!(like("%b"), prefix(""));
        assert_eq!(regex("^(a_b)$"), name("a_b"));
        assert_eq!(regex("^ab$"), name("ab"));
        assert_eq!(regex("^(ab.*)$"), prefix("ab"));
        assert_eq!(regex("^ab?"), prefix("a"));
        for open in ["ab$", "^a|b", "^(ab)?", "^(a)*(b)$", "(?i)^ab"] {
            assert_eq!(regex(open), prefix(""), "{open}");
        }
    }
}
