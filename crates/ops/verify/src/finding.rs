//! What the checks report.

use bytes::Bytes;
use meridian_rpc::v1::VerifyFinding;
use meridian_rpc::v1::verify_finding::Kind;
use meridian_sql::engine::verify::Place;
use meridian_types::NodeName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) rule: &'static str,
    pub(crate) what: String,
    pub(crate) key: Bytes,
    /// A value of the key. It is not reported, but that of an index entry names the row.
    pub(crate) value: Option<Bytes>,
    pub(crate) nodes: Vec<NodeName>,
    pub(crate) place: Place,
}

impl Finding {
    pub(crate) fn new(kind: Kind, rule: &'static str, what: impl Into<String>) -> Self {
        Self {
            kind,
            rule,
            what: what.into(),
            key: Bytes::new(),
            value: None,
            nodes: Vec::new(),
            place: Place::default(),
        }
    }

    pub(crate) fn violation(rule: &'static str, what: impl Into<String>) -> Self {
        Self::new(Kind::Violation, rule, what)
    }

    pub(crate) fn unchecked(rule: &'static str, what: impl Into<String>) -> Self {
        Self::new(Kind::Unchecked, rule, what)
    }

    pub(crate) fn note(rule: &'static str, what: impl Into<String>) -> Self {
        Self::new(Kind::Note, rule, what)
    }

    pub(crate) fn of_key(self, key: Bytes, value: Option<Bytes>) -> Self {
        Self { key, value, ..self }
    }

    pub(crate) fn on<'a>(mut self, nodes: impl IntoIterator<Item = &'a NodeName>) -> Self {
        self.nodes.extend(nodes.into_iter().cloned());
        self
    }
}

impl From<Finding> for VerifyFinding {
    fn from(finding: Finding) -> Self {
        Self {
            kind: finding.kind.into(),
            rule: finding.rule.to_owned(),
            what: finding.what,
            key: finding.key,
            nodes: finding.nodes.into_iter().map(|node| node.0).collect(),
            table: finding.place.table,
            row: finding.place.row,
        }
    }
}

/// The position of a copy that more than half of all equal. Without one, nobody can tell which is
/// right.
pub(crate) fn majority<T: PartialEq>(copies: &[T]) -> Option<usize> {
    let count = |copy: &T| copies.iter().filter(|other| *other == copy).count();
    copies.iter().position(|copy| 2 * count(copy) > copies.len())
}
