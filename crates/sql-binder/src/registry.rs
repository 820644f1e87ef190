//! Finds the function or operator that a call means, by PostgreSQL's rules for overloading.

use std::collections::HashMap;
use std::sync::LazyLock;

use meridian_sql_types::Oid;
use meridian_sql_functions::{self, Aggregate, Function, Operator, SetFunction};
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::{self, CastContext};

/// Functions and operators by their names.
pub struct Registry {
    /// Functions.
    pub functions: HashMap<&'static str, Vec<&'static Function>>,
    /// Operators.
    pub operators: HashMap<&'static str, Vec<&'static Operator>>,
    /// Set-returning functions.
    pub sets: HashMap<&'static str, Vec<&'static SetFunction>>,
    /// Aggregates.
    pub aggregates: HashMap<&'static str, Vec<&'static Aggregate>>,
}

/// All functions and operators.
pub static REGISTRY: LazyLock<Registry> = LazyLock::new(|| {
    let mut registry = Registry {
        functions: HashMap::new(),
        operators: HashMap::new(),
        sets: HashMap::new(),
        aggregates: HashMap::new(),
    };
    for function in functions::all() {
        registry
            .functions
            .entry(function.name)
            .or_default()
            .push(function);
    }
    for operator in functions::operators() {
        registry
            .operators
            .entry(operator.symbol)
            .or_default()
            .push(operator);
    }
    for function in functions::sets() {
        registry.sets.entry(function.name).or_default().push(function);
    }
    for aggregate in functions::aggregates() {
        registry
            .aggregates
            .entry(aggregate.name)
            .or_default()
            .push(aggregate);
    }
    registry
});

/// What the rules need to know about types that are not built in.
pub trait Types {
    /// The type of the elements of an array type.
    fn element(&self, array: Oid) -> Option<Oid>;
    /// The type of arrays of a type.
    fn array(&self, element: Oid) -> Option<Oid>;
}

/// Something that can be called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// The types of its arguments.
    pub args: Vec<Oid>,
    /// Its place in the list of candidates.
    pub index: usize,
}

/// Why no candidate was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotChosen {
    /// None fits.
    None,
    /// Several fit equally well.
    Ambiguous,
}

/// The types of a variadic function's arguments for a call with `count` of them.
pub fn expand(args: &[Oid], is_variadic: bool, count: usize) -> Option<Vec<Oid>> {
    match (is_variadic, args.split_last()) {
        (true, Some((last, first))) if count >= first.len() => {
            let mut all = first.to_vec();
            all.resize(count, *last);
            Some(all)
        }
        _ => (args.len() == count).then(|| args.to_vec()),
    }
}

fn is_polymorphic(oid: Oid) -> bool {
    matches!(
        oid,
        Oid::ANY | Oid::ANYARRAY | Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYENUM
    )
}

/// Replaces the polymorphic types of a signature by those of the arguments. `None` if they do not
/// fit together.
pub fn resolve(wanted: &[Oid], given: &[Oid], types: &dyn Types) -> Option<Vec<Oid>> {
    let mut element: Option<Oid> = None;
    for (wanted, given) in wanted.iter().zip(given) {
        if *given == Oid::UNKNOWN {
            continue;
        }
        let found = match *wanted {
            Oid::ANYELEMENT => *given,
            Oid::ANYNONARRAY if types.element(*given).is_none() => *given,
            Oid::ANYENUM if given.category() == Category::Enum && types.element(*given).is_none() => *given,
            Oid::ANYARRAY => types.element(*given)?,
            Oid::ANYNONARRAY | Oid::ANYENUM => return None,
            _ => continue,
        };
        match element {
            None => element = Some(found),
            // Different types must have a common one; the wider of the two.
            Some(known) if known != found => {
                let widens = cast::context(known, found) == Some(CastContext::Implicit);
                let narrows = cast::context(found, known) == Some(CastContext::Implicit);
                match (widens, narrows) {
                    (true, _) => element = Some(found),
                    (_, true) => {}
                    _ => return None,
                }
            }
            Some(_) => {}
        }
    }
    let concrete = |wanted: &Oid, given: &Oid| match *wanted {
        Oid::ANY => Some(if *given == Oid::UNKNOWN { Oid::TEXT } else { *given }),
        Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYENUM => Some(element.unwrap_or(Oid::TEXT)),
        Oid::ANYARRAY => types.array(element.unwrap_or(Oid::TEXT)),
        other => Some(other),
    };
    wanted
        .iter()
        .zip(given)
        .map(|(wanted, given)| concrete(wanted, given))
        .collect()
}

/// The type of a polymorphic result.
pub fn result_type(result: Oid, wanted: &[Oid], resolved: &[Oid], types: &dyn Types) -> Oid {
    if !is_polymorphic(result) {
        return result;
    }
    let element = wanted
        .iter()
        .zip(resolved)
        .find_map(|(wanted, resolved)| match *wanted {
            Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYENUM => Some(*resolved),
            Oid::ANYARRAY => types.element(*resolved),
            _ => None,
        });
    let element = element.unwrap_or(Oid::TEXT);
    if result == Oid::ANYARRAY {
        types.array(element).unwrap_or(result)
    } else {
        element
    }
}

/// Chooses among signatures with the right number of arguments. The types of literals and of
/// parameters without a type are UNKNOWN.
pub fn choose(candidates: Vec<Signature>, given: &[Oid], types: &dyn Types) -> Result<Signature, NotChosen> {
    // Polymorphic signatures become concrete first. Their polymorphic arguments never count as
    // exact.
    let concrete = |candidate: Signature| {
        let args = resolve(&candidate.args, given, types)?;
        let declared = candidate.args;
        Some((
            Signature {
                args,
                index: candidate.index,
            },
            declared,
        ))
    };
    let mut found: Vec<(Signature, Vec<Oid>)> = candidates.into_iter().filter_map(concrete).collect();
    if let Some(exact) = found.iter().position(|(_, declared)| declared == given) {
        return Ok(found.swap_remove(exact).0);
    }
    found.retain(|(candidate, _)| {
        let fits = |(wanted, given): (&Oid, &Oid)| {
            wanted == given
                || *given == Oid::UNKNOWN
                || cast::context(*given, *wanted) == Some(CastContext::Implicit)
        };
        candidate.args.iter().zip(given).all(fits)
    });
    if found.is_empty() {
        return Err(NotChosen::None);
    }
    let by = |found: &mut Vec<(Signature, Vec<Oid>)>, score: &dyn Fn(&[Oid]) -> usize| {
        let best = found
            .iter()
            .map(|(_, declared)| score(declared))
            .max()
            .unwrap_or_default();
        found.retain(|(_, declared)| score(declared) == best);
    };
    by(&mut found, &|declared| {
        let pairs = declared.iter().zip(given);
        pairs.filter(|(wanted, given)| wanted == given).count()
    });
    let is_preferred = |oid: Oid| oid.built_in().is_some_and(|found| found.is_preferred);
    by(&mut found, &|declared| {
        let counts = |(wanted, given): &(&Oid, &Oid)| {
            **given != Oid::UNKNOWN
                && (wanted == given || is_preferred(**wanted) && wanted.category() == given.category())
        };
        declared.iter().zip(given).filter(counts).count()
    });
    if found.len() > 1 {
        by_category(&mut found, given);
    }
    // A concrete signature is better than a polymorphic one.
    let is_generic = |declared: &[Oid]| declared.iter().any(|arg| is_polymorphic(*arg));
    if found.len() > 1 && found.iter().any(|(_, declared)| !is_generic(declared)) {
        found.retain(|(_, declared)| !is_generic(declared));
    }
    if found.len() > 1 {
        // Assume that unknown arguments have the same type as the known ones.
        let mut known = given.iter().filter(|given| **given != Oid::UNKNOWN);
        if let Some(first) = known.next()
            && known.all(|other| other == first)
            && let Some(same) = found
                .iter()
                .position(|(candidate, _)| candidate.args.iter().all(|arg| arg == first))
        {
            return Ok(found.swap_remove(same).0);
        }
    }
    match found.len() {
        1 => Ok(found.swap_remove(0).0),
        _ => Err(NotChosen::Ambiguous),
    }
}

/// Decides about unknown arguments: strings are preferred, then the only category that all
/// candidates accept.
fn by_category(found: &mut Vec<(Signature, Vec<Oid>)>, given: &[Oid]) {
    for (place, _) in given
        .iter()
        .enumerate()
        .filter(|(_, given)| **given == Oid::UNKNOWN)
    {
        let category = |candidate: &Signature| candidate.args.get(place).map(|arg| arg.category());
        let categories: Vec<_> = found
            .iter()
            .filter_map(|(candidate, _)| category(candidate))
            .collect();
        let chosen = if categories.contains(&Category::String) {
            Category::String
        } else {
            match categories.first() {
                Some(first) if categories.iter().all(|other| other == first) => *first,
                _ => continue,
            }
        };
        found.retain(|(candidate, _)| category(candidate) == Some(chosen));
        let is_preferred = |candidate: &Signature| {
            let built_in = candidate.args.get(place).and_then(|arg| arg.built_in());
            built_in.is_some_and(|found| found.is_preferred)
        };
        if found.iter().any(|(candidate, _)| is_preferred(candidate)) {
            found.retain(|(candidate, _)| is_preferred(candidate));
        }
    }
}
