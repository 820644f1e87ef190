//! The built-in functions and operators that belong to extensions.
//!
//! The catalogs show them in their extension's schema and as its members, so that dumps and other
//! tools leave them to CREATE EXTENSION.

use meridian_sql_functions::extensions;
use meridian_sql_ir::catalog::{Catalog, PG_CATALOG, operator_classes};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::Scope;
use meridian_sql_types::Oid;

use crate::dependencies::{Address, Target};
use crate::{operators, procedures};

pub(super) const PG_OPCLASS: Oid = Oid(2616);
pub(super) const PG_OPFAMILY: Oid = Oid(2753);
const PG_OPERATOR: Oid = Oid(2617);
const PG_PROC: Oid = Oid(1255);

/// A built-in function or operator, and what it belongs to.
pub(super) struct Member {
    pub(super) function: &'static Descriptor,
    pub(super) extension: Option<&'static str>,
    /// Whether it is in `pg_catalog` while its extension is not installed.
    pub(super) is_always_there: bool,
}

impl Member {
    pub(super) fn new(function: &'static Descriptor) -> Self {
        let by_name = extensions::of_function(function.name);
        let extension = by_name.map(|(name, _)| name).or_else(|| {
            extensions::of_signature(function.name, function.args).or_else(|| function.result.extension())
        });
        Self {
            function,
            extension,
            is_always_there: by_name.map_or(extension.is_none(), |(_, is_always_there)| is_always_there),
        }
    }

    /// Its schema, unless the database lacks it.
    pub(super) fn schema(&self, catalog: &Catalog) -> Option<Oid> {
        let own = self.extension.and_then(|name| catalog.extension_schema(name));
        own.or(self.is_always_there.then_some(PG_CATALOG))
    }
}

/// The rows of `pg_depend` that tie functions, operators and operator classes to their extensions.
pub(super) fn dependencies(catalog: &Catalog, scope: &Scope) -> Vec<(Address, Address, &'static str)> {
    let mut rows = Vec::new();
    // The lookups of other objects should not pay for these rows.
    let installed = catalog.schemas().flat_map(|schema| &schema.extensions);
    for extension in installed.filter(|found| scope.has(PG_CATALOG) || scope.has(found.oid)) {
        let name = Some(extension.name.as_str());
        let mut owned = Vec::new();
        for (class, all) in [
            (PG_PROC, procedures::members()),
            (PG_OPERATOR, operators::members()),
        ] {
            let own = all.iter().filter(|member| member.extension == name);
            owned.extend(own.map(|member| (class, Oid(member.function.id.0))));
        }
        for class in operator_classes::all().filter(|class| class.extension == name) {
            owned.extend([(PG_OPCLASS, class.oid), (PG_OPFAMILY, class.family)]);
        }
        owned.retain(|(_, oid)| scope.has(extension.oid) || scope.has(*oid));
        owned.sort_unstable();
        owned.dedup();
        let address = Target::Extension(extension.oid).address(catalog);
        rows.extend(
            owned
                .into_iter()
                .map(|(class, oid)| ((class, oid, 0), address, "e")),
        );
    }
    rows
}
