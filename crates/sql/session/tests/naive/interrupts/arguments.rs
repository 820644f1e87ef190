//! Large values of every type, in several shapes.

use std::collections::BTreeMap;

use meridian_sql::types::text;
use meridian_sql::value::Array;
use meridian_sql::{Context, Datum, Oid};

/// Words that functions expect beside a long text.
pub const OPTIONS: [&str; 8] = ["a", "g", "hex", "base64", "sha256", "NFKD", "LATIN1", "utf8"];

/// Makes the values of each type once.
pub struct Arguments {
    /// About the length of a large value's text.
    pub bytes: usize,
    made: BTreeMap<Oid, Vec<Datum>>,
}

fn read(text: &str, ty: Oid) -> Option<Datum> {
    text::parse(text, ty.into(), &Context::default()).ok()
}

/// The type that stands for a polymorphic one.
pub fn concrete(ty: Oid) -> Oid {
    match ty {
        Oid::ANYARRAY | Oid::ANYCOMPATIBLEARRAY => Oid::TEXT.array().unwrap(),
        Oid::ANY | Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYCOMPATIBLE | Oid::CSTRING => Oid::TEXT,
        Oid::ANYRANGE => Oid::INT4RANGE,
        Oid::ANYMULTIRANGE => Oid::INT4MULTIRANGE,
        _ => ty,
    }
}

/// An ordinary value, or NULL if the type has no input.
pub fn small(ty: Oid) -> Datum {
    let texts = [
        "english",
        "2",
        "1",
        "{2}",
        "2001-02-03 04:05",
        "[1,2]",
        "(1,2)",
        "(1,2),(3,4)",
        "1,2,3",
        "a=>b",
        "{1:1}/2",
        "{}",
        "empty",
        "::1",
        "0/1",
        "010203040506",
        "00000000000000000000000000000000",
    ];
    texts
        .iter()
        .find_map(|text| read(text, concrete(ty)))
        .unwrap_or_default()
}

impl Arguments {
    pub fn new(bytes: usize) -> Self {
        Self {
            bytes,
            made: BTreeMap::new(),
        }
    }

    /// The input texts of large values; none if the type has only small ones.
    pub fn texts(&self, ty: Oid) -> Vec<String> {
        let repeated = |unit: &str| unit.repeat(self.bytes / unit.len());
        let list = |item: &str, separator: &str, most: usize| {
            let count = (self.bytes / 16).min(most);
            let items = (0..count).map(|n| item.replace('#', &(n * 7_919 % count * 2).to_string()));
            items.collect::<Vec<_>>().join(separator)
        };
        let commas = |item| list(item, ",", usize::MAX);
        match ty {
            Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR | Oid::CITEXT | Oid::BYTEA => vec![
                repeated("a"),
                format!("%{}_b", "a".repeat(self.bytes / 2)),
                repeated("Éa 1.'\" "),
                format!("{}a", "9".repeat(self.bytes / 2)),
            ],
            Oid::INT4 | Oid::INT8 => vec![self.bytes.to_string(), "30000".to_owned()],
            // Numerics have a limit, which bounds a single multiplication or division.
            Oid::NUMERIC => vec!["7".repeat(2_000), format!("1.{}", "3".repeat(1_000))],
            Oid::JSON | Oid::JSONB => vec![
                format!("[{}]", commas("[#]")),
                format!("{{{}}}", commas("\"#\":\"a\"")),
            ],
            Oid::JSONPATH => vec!["$.** ? (@ == $.**)".to_owned(), list("#", "+", 50_000)],
            Oid::VECTOR | Oid::HALFVEC => vec![format!("[{}]", list("#", ",", 16_000))],
            Oid::SPARSEVEC => vec![format!("{{{}}}/1000000", list("1#:1", ",", 16_000))],
            Oid::TSVECTOR => vec![list("a#:1,2", " ", 50_000)],
            Oid::TSQUERY => vec![list("a#", "&", 16_000), list("a:*", "<->", 100)],
            Oid::HSTORE => vec![commas("#=>#")],
            Oid::LTREE => vec![list("a#", ".", 30_000)],
            Oid::LQUERY => vec![list("*.a#", ".", 100)],
            Oid::LTXTQUERY => vec![list("a#", "&", 100)],
            Oid::XML => vec![format!("<a>{}</a>", commas("<b c='#'/>"))],
            Oid::BIT | Oid::VARBIT => vec![repeated("01")],
            Oid::PATH | Oid::POLYGON => vec![commas("(#,1#)")],
            Oid::INT4MULTIRANGE => vec![format!("{{{}}}", commas("[#,#]"))],
            _ if ty.element() == Some(Oid::TEXT) => vec![format!("{{{}}}", commas("#"))],
            _ => Vec::new(),
        }
    }

    /// The large values of a type.
    pub fn large(&mut self, ty: Oid) -> &[Datum] {
        let ty = concrete(ty);
        if !self.made.contains_key(&ty) {
            let mut values: Vec<_> = self
                .texts(ty)
                .iter()
                .map(|text| read(text, ty).unwrap())
                .collect();
            if let Some(element) = ty.element() {
                values.push(Datum::Array(
                    Array::new(element, vec![small(element); self.bytes / 16]).into(),
                ));
            } else if ty == Oid::RECORD {
                values.push(Datum::Record(self.large(Oid::JSONB).to_vec().into()));
            }
            self.made.insert(ty, values);
        }
        &self.made[&ty]
    }

    /// Lists of arguments: all large ones, and each large one among small ones.
    pub fn lists(&mut self, types: &[Oid], is_thorough: bool) -> Vec<Vec<Datum>> {
        let smalls: Vec<_> = types.iter().copied().map(small).collect();
        let larges: Vec<_> = types.iter().map(|ty| self.large(*ty).to_vec()).collect();
        let shapes = larges.iter().map(Vec::len).max().unwrap_or(0);
        let mut lists = Vec::new();
        for shape in (0..shapes).step_by(if is_thorough { 1 } else { 2 }) {
            let large = |at: usize| {
                larges[at]
                    .iter()
                    .cycle()
                    .nth(shape + at)
                    .unwrap_or(&smalls[at])
                    .clone()
            };
            lists.push((0..types.len()).map(large).collect());
            for at in
                (0..types.len()).filter(|at| is_thorough && types.len() > 1 && shape < larges[*at].len())
            {
                let takes_option = at == 0 && types[1..].iter().any(|ty| ty.is_text());
                for option in &OPTIONS[..if takes_option { OPTIONS.len() } else { 1 }] {
                    let beside =
                        |value: &Datum| value.as_text().map_or(value.clone(), |_| Datum::text(*option));
                    let mut list: Vec<_> = smalls.iter().map(beside).collect();
                    list[at] = large(at);
                    lists.push(list);
                }
            }
        }
        lists
    }
}
