//! The catalogs that show large objects. There may be millions, so they are scans of tables.

use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_ir::large_objects::{PG_LARGEOBJECT, PG_LARGEOBJECT_METADATA, objects, pages};
use meridian_sql_ir::logical::{Plan, has_subquery, is_volatile};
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

    /// Lets `obj_description` read the store if it may mean a large object. The catalog has all
    /// other comments.
    pub(crate) fn with_large_object_comment(&mut self, call: Expr) -> SqlResult<Expr> {
        const CLASS: &str = "pg_largeobject";
        let (oid, class) = match &call.kind {
            Kind::Call { function, args } if function.name == "obj_description" => match args.as_slice() {
                [oid, class @ ..] => (oid.clone(), class.first().cloned()),
                [] => return Ok(call),
            },
            _ => return Ok(call),
        };
        let mut stored = self.internal_call("large object comment", vec![oid], call.ty)?;
        if let Some(named) = class.as_ref().and_then(Expr::as_constant) {
            return Ok(if named.as_text() == Some(CLASS) {
                stored
            } else {
                call
            });
        }
        // The arguments are evaluated twice.
        if has_subquery(&call) || is_volatile(&call) {
            return Ok(call);
        }
        let ty = call.ty;
        if let Some(class) = class {
            let wanted = Expr::constant(Datum::text(CLASS), Oid::NAME);
            let cases = vec![(self.operator("=", Some(class), wanted)?, stored)];
            stored = Expr::new(Kind::Case(cases, Box::new(Expr::constant(Datum::Null, ty))), ty);
        }
        Ok(Expr::new(Kind::Coalesce(vec![call, stored]), ty))
    }
}
