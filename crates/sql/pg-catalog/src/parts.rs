//! The OIDs of defaults and of enum labels, which store none of their own.
//!
//! The OID of its object and its number there give each part a *home*. Several parts can have the
//! same home: the product wraps around, and an object can have more parts than lie between two
//! objects. The part of the oldest object gets the home. The others walk on in strides, and take
//! the OIDs that are no part's home, the nearest first, as brackets are closed.
//!
//! Invariant: no two parts of one kind have the same OID, and a part alone in its home has that.

use meridian_sql_ir::catalog::{Catalog, Object};
use meridian_sql_types::Oid;

use crate::attributes::expression_of;

/// The distance between the homes of the parts of two objects.
const SPACING: u32 = 2_048;
/// Odd, so that a walk repeats no OID, and large, so that it leaves the homes of its neighbors.
const STRIDE: u32 = 0x9e37_79b1;
/// How far from its home a part is sought. It walks about a stride for each older part there.
const MAX_STRIDES: u32 = 16;

/// A kind of part. Each has a system relation, and so OIDs, of its own.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    /// The default or the generation expression of a column, numbered like the column.
    Default,
    /// A label of an enum, numbered by its position from 1.
    Label,
}

/// The OID of a part unless an older one has it.
pub(crate) fn home(object: Oid, number: u32) -> Oid {
    Oid(object.0.wrapping_mul(SPACING).wrapping_add(number))
}

impl Part {
    /// The OID of a part.
    pub(crate) fn oid(self, catalog: &Catalog, object: Oid, number: u32) -> Oid {
        let mut oid = home(object, number);
        let older = self
            .at_home(catalog, oid)
            .take_while(|(other, _)| *other < object);
        let mut walking = older.count();
        while walking > 0 {
            oid = Oid(oid.0.wrapping_add(STRIDE));
            walking = walking + self.at_home(catalog, oid).count() - 1;
        }
        oid
    }

    /// The object and the number of the part with this OID.
    pub(crate) fn find(self, catalog: &Catalog, oid: Oid) -> Option<(Oid, u32)> {
        let homes = (0..=MAX_STRIDES).map(|strides| Oid(oid.0.wrapping_sub(STRIDE.wrapping_mul(strides))));
        let mut parts = homes.flat_map(|home| self.at_home(catalog, home));
        parts.find(|(object, number)| self.oid(catalog, *object, *number) == oid)
    }

    /// The objects and numbers of the parts with this home, the oldest first.
    fn at_home(self, catalog: &Catalog, oid: Oid) -> impl Iterator<Item = (Oid, u32)> {
        let carry = self.max_number() / SPACING;
        let last = catalog.last_oid().0.saturating_add(carry);
        let quotients = (oid.0 / SPACING..=last).step_by((u32::MAX / SPACING + 1) as usize);
        let objects = quotients.flat_map(move |quotient| quotient.saturating_sub(carry)..=quotient);
        objects.map(Oid).filter_map(move |object| {
            let number = oid.0.wrapping_sub(home(object, 0).0);
            self.is_in(catalog.object(object)?, number)
                .then_some((object, number))
        })
    }

    fn max_number(self) -> u32 {
        match self {
            // The highest `attnum`.
            Self::Default => i16::MAX.unsigned_abs().into(),
            // No more labels fit into a descriptor.
            Self::Label => u16::MAX.into(),
        }
    }

    fn is_in(self, object: &Object, number: u32) -> bool {
        match self {
            Self::Default => object
                .columns()
                .any(|it| it.id == number && expression_of(it).is_some()),
            Self::Label => object
                .as_enum()
                .is_some_and(|it| (1..=it.labels.len()).contains(&(number as usize))),
        }
    }
}
