//! The catalogs that show large objects. There may be millions, so they are scans of tables.

use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_ir::large_objects::{PG_LARGEOBJECT, PG_LARGEOBJECT_METADATA, objects, pages};
use meridian_sql_ir::logical::Plan;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::Binder;

impl Binder<'_> {
    /// The rows of a system relation, with these ids for its columns.
    pub(crate) fn system_plan(&mut self, relation: &'static Relation, ids: Vec<ColumnId>) -> SqlResult<Plan> {
        match (Oid(relation.oid), ids.as_slice(), relation.columns) {
            (PG_LARGEOBJECT, ..) => Ok(Plan::Scan(pages().clone(), ids)),
            (PG_LARGEOBJECT_METADATA, &[oid, shown_owner, shown_acl], &[.., (_, list)]) => {
                let [owner, acl, size] = [(); 3].map(|()| self.new_column());
                let scan = Plan::Scan(objects().clone(), vec![oid, owner, acl, size]);
                let (owner, acl) = (Expr::var(owner, Oid::OID), Expr::var(acl, Oid::TEXT));
                let acl = self.internal_call("large object acl", vec![owner.clone(), acl], list.into())?;
                let owner = self.internal_call("large object owner", vec![owner], Oid::OID.into())?;
                Ok(scan.project(vec![(shown_owner, owner), (shown_acl, acl)]))
            }
            _ => Ok(Plan::System(relation, ids)),
        }
    }

    /// Lets `obj_description(…, 'pg_largeobject')` read the store. The catalog has all others.
    pub(crate) fn with_large_object_comment(&self, call: Expr) -> SqlResult<Expr> {
        if let Kind::Call { function, args } = &call.kind
            && function.name == "obj_description"
            && let [oid, class] = args.as_slice()
            && class.as_constant().and_then(Datum::as_text) == Some("pg_largeobject")
        {
            return self.internal_call("large object comment", vec![oid.clone()], call.ty);
        }
        Ok(call)
    }
}
