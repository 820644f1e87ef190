//! The functions that only `pg_proc` describes: the binder resolves their calls as casts or by
//! rules of their own, or other catalogs only name them.
//!
//! A line of `unregistered.txt` says how its functions behave, and then gives their signatures.

use std::sync::LazyLock;

use meridian_sql_ir::function::{Descriptor, FunctionId, Implementation};
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::{Oid, SqlError};

/// Between the OIDs of the I/O functions and those of the registry.
const FIRST_ID: u32 = 6_400;

struct Signature {
    behaviour: &'static str,
    name: &'static str,
    args: Vec<Oid>,
    result: Oid,
}

static SIGNATURES: LazyLock<Vec<Signature>> = LazyLock::new(|| {
    let lines = include_str!("unregistered.txt").lines();
    let lines = lines.filter_map(|line| line.split_once(' '));
    lines
        .flat_map(|(behaviour, all)| all.split(' ').filter_map(move |text| signature(behaviour, text)))
        .collect()
});

pub(super) static FUNCTIONS: LazyLock<Vec<Descriptor>> = LazyLock::new(|| {
    let described = |(found, id): (&'static Signature, u32)| {
        let function = Descriptor {
            id: FunctionId(id),
            ..Descriptor::pure(found.name, &found.args, found.result, |_, _| Err(never_called()))
        };
        match found.behaviour {
            "stable" => function.stable(),
            "stable-with-nulls" => function.stable().with_nulls(),
            "stable-set" => Descriptor {
                implementation: Implementation::CatalogSet(|_, _| Err(never_called())),
                ..function.stable().with_nulls()
            },
            _ => function,
        }
    };
    SIGNATURES.iter().zip(FIRST_ID..).map(described).collect()
});

fn never_called() -> SqlError {
    SqlError::internal("a function that is only listed was called")
}

fn signature(behaviour: &'static str, text: &'static str) -> Option<Signature> {
    let named = |name: &str| BUILT_IN.iter().find(|ty| ty.name == name).map(|ty| ty.oid);
    let (name, rest) = text.split_once('(')?;
    let (args, result) = rest.split_once("):")?;
    Some(Signature {
        behaviour,
        name,
        args: args.split(',').map(named).collect::<Option<_>>()?,
        result: named(result)?,
    })
}
