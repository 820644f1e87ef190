//! The OIDs of composite types and of users' range types, which follow from those of their
//! objects. So every table has a row type without storing one, and code that has no catalog can
//! tell what such values are.
//!
//! | bits 30 and 29 | type | the lower bits |
//! |---|---|---|
//! | `10` | composite | the table, view or composite type |
//! | `11` | array of that | the same |
//! | `01` | range or multirange | the range type, a bit for its multirange, a bit for an array |
//!
//! Descriptors and rows store these OIDs. Bit 31 is never set, because some drivers read them
//! as signed.

use super::Oid;

/// The OIDs of all objects are below this.
pub const MAX_OBJECTS: u32 = 1 << 29;
/// Those of range types are below this.
pub const MAX_RANGE_OBJECTS: u32 = MAX_OBJECTS >> 2;

const RANGE: u32 = MAX_OBJECTS;
const ROW: u32 = 2 * MAX_OBJECTS;
const ROWS: u32 = 3 * MAX_OBJECTS;
const RANGES_BIT: u32 = 1;
const MULTIRANGE_BIT: u32 = 2;

/// The built-in range types with their multirange types and their subtypes.
const RANGES: [(Oid, Oid, Oid); 6] = [
    (Oid::INT4RANGE, Oid::INT4MULTIRANGE, Oid::INT4),
    (Oid::INT8RANGE, Oid::INT8MULTIRANGE, Oid::INT8),
    (Oid::NUMRANGE, Oid::NUMMULTIRANGE, Oid::NUMERIC),
    (Oid::DATERANGE, Oid::DATEMULTIRANGE, Oid::DATE),
    (Oid::TSRANGE, Oid::TSMULTIRANGE, Oid::TIMESTAMP),
    (Oid::TSTZRANGE, Oid::TSTZMULTIRANGE, Oid::TIMESTAMPTZ),
];

impl Oid {
    fn tag(self) -> u32 {
        self.0 & !(MAX_OBJECTS - 1)
    }

    /// The row type of the table, view or composite type with this OID.
    #[must_use]
    pub fn row_type(self) -> Self {
        Self(ROW | self.0)
    }

    /// The range type that the object with this OID defines.
    #[must_use]
    pub fn range_type(self) -> Self {
        Self(RANGE | self.0 << 2)
    }

    /// The object that defines a composite, range or multirange type, or the elements of an array.
    pub fn defining_object(self) -> Option<Self> {
        match self.tag() {
            ROW | ROWS => Some(Self(self.0 - self.tag())),
            RANGE => Some(Self((self.0 - RANGE) >> 2)),
            _ => None,
        }
    }

    /// Whether it is a composite type, which the row type of a table is, too.
    pub fn is_composite(self) -> bool {
        self.tag() == ROW
    }

    /// Whether values of the type are [`Datum::Record`](crate::Datum::Record).
    pub fn is_row(self) -> bool {
        self == Self::RECORD || self.is_composite()
    }

    /// Whether it is a range type.
    pub fn is_range(self) -> bool {
        self.multirange().is_some()
    }

    /// Whether it is a multirange type.
    pub fn is_multirange(self) -> bool {
        self.range().is_some()
    }

    /// The multirange type of a range type.
    pub fn multirange(self) -> Option<Self> {
        match self.tag() {
            RANGE => (self.0 & (RANGES_BIT | MULTIRANGE_BIT) == 0).then_some(Self(self.0 | MULTIRANGE_BIT)),
            _ => RANGES.iter().find(|found| found.0 == self).map(|found| found.1),
        }
    }

    /// The range type of a multirange type.
    pub fn range(self) -> Option<Self> {
        match self.tag() {
            RANGE => (self.0 & (RANGES_BIT | MULTIRANGE_BIT) == MULTIRANGE_BIT)
                .then_some(Self(self.0 & !MULTIRANGE_BIT)),
            _ => RANGES.iter().find(|found| found.1 == self).map(|found| found.0),
        }
    }

    /// The subtype of a built-in range or multirange type.
    pub fn subtype(self) -> Option<Self> {
        let found = RANGES.iter().find(|found| found.0 == self || found.1 == self);
        found.map(|found| found.2)
    }

    pub(super) fn derived_element(self) -> Option<Self> {
        match self.tag() {
            ROWS => Some(Self(self.0 - ROWS + ROW)),
            RANGE if self.0 & RANGES_BIT != 0 => Some(Self(self.0 & !RANGES_BIT)),
            _ => None,
        }
    }

    pub(super) fn derived_array(self) -> Option<Self> {
        match self.tag() {
            ROW => Some(Self(self.0 - ROW + ROWS)),
            RANGE if self.0 & RANGES_BIT == 0 => Some(Self(self.0 | RANGES_BIT)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_numbers_lead_back_to_their_object() {
        let object = Oid(16_385);
        let (row, range) = (object.row_type(), object.range_type());
        let multirange = range.multirange().unwrap();
        let types = [row, range, multirange];
        assert_eq!(types.map(|ty| ty.0), [0x4000_4001, 0x2001_0004, 0x2001_0006]);
        let arrays = types.map(|ty| ty.array().unwrap());
        assert_eq!(arrays.map(|ty| ty.0), [0x6000_4001, 0x2001_0005, 0x2001_0007]);
        for (ty, array) in types.into_iter().zip(arrays) {
            assert_eq!(
                (ty.element(), array.element(), array.array()),
                (None, Some(ty), None)
            );
            assert_eq!([ty, array].map(Oid::defining_object), [Some(object); 2]);
        }
        assert_eq!(
            (multirange.range(), object.defining_object()),
            (Some(range), None)
        );
    }
}
