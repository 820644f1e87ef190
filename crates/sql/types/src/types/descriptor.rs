//! One description for built-in types and for those of users.

use super::{Category, Oid};

/// How a type is constructed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypeKind {
    /// A base type: it has its own input and output functions.
    Base,
    /// A pseudo-type: it appears in signatures, and no column can have it.
    Pseudo,
    /// An array.
    Array {
        /// Its element type.
        element: Oid,
    },
    /// An enum.
    Enum,
    /// A composite type, or the row type of a table or view.
    Composite,
    /// A domain.
    Domain,
    /// A range type.
    Range {
        /// Its subtype.
        subtype: Oid,
    },
    /// A multirange type.
    Multirange {
        /// Its subtype.
        subtype: Oid,
    },
}

/// What coercion and overload resolution need to know about a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypeDescriptor {
    /// Its OID.
    pub oid: Oid,
    /// How it is constructed.
    pub kind: TypeKind,
    /// Its category.
    pub category: Category,
    /// Whether it is the preferred type of its category.
    pub is_preferred: bool,
    /// Its array type.
    pub array: Option<Oid>,
}

impl TypeDescriptor {
    /// A built-in type, or an array of one.
    pub fn built_in(oid: Oid) -> Option<Self> {
        if let Some(element) = oid.element() {
            return Some(Self {
                array: oid.array(),
                ..Self::array(oid, element)
            });
        }
        if let Some(subtype) = oid.subtype() {
            return Some(Self::range(oid, subtype));
        }
        let found = oid.built_in()?;
        Some(Self {
            oid,
            kind: match found.category {
                Category::Pseudo | Category::Unknown => TypeKind::Pseudo,
                _ => TypeKind::Base,
            },
            category: found.category,
            is_preferred: found.is_preferred,
            array: oid.array(),
        })
    }

    /// An enum.
    pub fn enumeration(oid: Oid, array: Oid) -> Self {
        Self {
            oid,
            kind: TypeKind::Enum,
            category: Category::Enum,
            is_preferred: false,
            array: Some(array),
        }
    }

    /// A composite type.
    pub fn composite(oid: Oid) -> Self {
        Self {
            oid,
            kind: TypeKind::Composite,
            category: Category::Composite,
            is_preferred: false,
            array: oid.array(),
        }
    }

    /// A range or multirange type.
    pub fn range(oid: Oid, subtype: Oid) -> Self {
        Self {
            oid,
            kind: match oid.is_range() {
                true => TypeKind::Range { subtype },
                false => TypeKind::Multirange { subtype },
            },
            category: Category::Range,
            is_preferred: false,
            array: oid.array(),
        }
    }

    /// An array.
    pub fn array(oid: Oid, element: Oid) -> Self {
        Self {
            oid,
            kind: TypeKind::Array { element },
            category: Category::Array,
            is_preferred: false,
            array: None,
        }
    }
}
