//! What the calls of routines share while their transaction, context and catalog are the same.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use meridian_sql_executor::TransactionScope;
use meridian_sql_ir::catalog::{Catalog, PG_CATALOG};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_plpgsql::Simple;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Context, Oid, SqlResult, Type};
use parking_lot::Mutex;

use crate::engine::client::search_path_of;

/// A statement needs several if its routines have users or settings of their own.
const MAX_GENERATIONS: usize = 8;
const MAX_CASTS: usize = 256;

pub(super) struct Generation {
    /// No other generation of the process has it.
    pub(super) number: u64,
    /// The weak references keep the addresses from being used for anything else.
    context: Weak<Context>,
    catalog: Weak<Catalog>,
    transaction: Weak<TransactionScope>,
    has_standard_body: bool,
    pub(super) search_path: Arc<[Oid]>,
    casts: Mutex<Vec<(Type, Type, Arc<Simple>)>>,
}

/// The generations of a transaction, in the order of their last use.
#[derive(Default)]
pub(super) struct Generations(Mutex<Vec<Arc<Generation>>>);

impl Generations {
    /// `has_standard_body`: the routine names all objects with their schemas.
    pub(super) fn of(
        &self,
        env: &Env,
        transaction: &Arc<TransactionScope>,
        has_standard_body: bool,
    ) -> Arc<Generation> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let mut all = self.0.lock();
        let known = all.iter().rposition(|known| {
            std::ptr::eq(known.context.as_ptr(), Arc::as_ptr(&env.context))
                && std::ptr::eq(known.catalog.as_ptr(), Arc::as_ptr(&env.catalog))
                && std::ptr::eq(known.transaction.as_ptr(), Arc::as_ptr(transaction))
                && known.has_standard_body == has_standard_body
        });
        let generation = match known {
            Some(position) => all.remove(position),
            None => Arc::new(Generation {
                number: NEXT.fetch_add(1, Ordering::Relaxed),
                context: Arc::downgrade(&env.context),
                catalog: Arc::downgrade(&env.catalog),
                transaction: Arc::downgrade(transaction),
                has_standard_body,
                search_path: match has_standard_body {
                    true => Arc::new([PG_CATALOG]),
                    false => search_path_of(&env.context, &env.catalog),
                },
                casts: Mutex::default(),
            }),
        };
        if all.len() == MAX_GENERATIONS {
            all.remove(0);
        }
        all.push(generation.clone());
        generation
    }
}

impl Generation {
    /// An assignment cast, or else one through text. `env` belongs to this generation.
    pub(super) fn cast(&self, from: Type, to: Type, env: &Env) -> SqlResult<Arc<Simple>> {
        if let Some((_, _, cast)) = self
            .casts
            .lock()
            .iter()
            .find(|known| (known.0, known.1) == (from, to))
        {
            return Ok(cast.clone());
        }
        let mut binder =
            meridian_sql_pg_catalog::binder(&env.catalog, &env.context, &self.search_path, "", Vec::new());
        let given = Expr::new(Kind::Param(0), env.catalog.base_type(from));
        let bound = binder
            .coerce(given.clone(), to, CastContext::Assignment)
            .or_else(|_| {
                let text = binder.coerce(given, Oid::TEXT.into(), CastContext::Explicit)?;
                // An explicit cast with a typmod would truncate a value that is too long.
                let read = binder.coerce(text, to.oid.into(), CastContext::Explicit)?;
                binder.coerce(read, to, CastContext::Assignment)
            })?;
        let expr = optimize_expr(bound, &env.context, &env.catalog)?;
        let cast = Arc::new(Simple::new(expr, to.into(), vec![0]));
        let mut casts = self.casts.lock();
        if casts.len() == MAX_CASTS {
            casts.clear();
        }
        casts.push((from, to, cast.clone()));
        Ok(cast)
    }
}
