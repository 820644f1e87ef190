//! `crypt` of pgcrypto. Its cost is up to the caller, so it has interrupt points.

use meridian_sql_functions::passwords::Hashing;
use meridian_sql_ir::store::pause;
use meridian_sql_types::interrupt;
use meridian_sql_types::{Datum, Oid, SqlResult};

use crate::waiting::{WaitingFunction, declare};

pub(crate) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    // What is immutable may be constant-folded while a statement is planned, where nothing can
    // wait.
    descriptor: declare("crypt", &[Oid::TEXT, Oid::TEXT], Oid::TEXT),
    call: |_, _, args| Box::pin(crypt(args)),
}];

async fn crypt(args: &[Datum]) -> SqlResult<Datum> {
    let text = |index: usize| args.get(index).and_then(Datum::as_text).unwrap_or_default();
    let mut hashing = interrupt::catch(|| Hashing::new(text(0), text(1)))?;
    loop {
        if let Some(hash) = interrupt::catch(|| Ok((0..4).find_map(|_| hashing.advance())))? {
            return Ok(Datum::text(hash));
        }
        pause().await;
    }
}
