//! Overload resolution: which function or operator a call means, by the rules in the chapter "Type
//! Conversion" of PostgreSQL's manual.

use std::borrow::Cow;

use meridian_sql_ir::function::Descriptor;
use meridian_sql_types::types::Category;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::Binder;

/// A function that takes as many arguments as a call has.
#[derive(Clone)]
pub(crate) struct Candidate<F = &'static Descriptor> {
    pub(crate) function: F,
    /// The declared type for each argument of the call.
    pub(crate) args: Cow<'static, [Oid]>,
}

/// Why no candidate was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoMatch {
    Undefined,
    Ambiguous,
}

/// What the polymorphic types stand for in a call. `None`: no argument tells.
#[derive(Clone, Copy, Default)]
pub(crate) struct Instance {
    element: Option<Oid>,
    array: Option<Oid>,
    range: Option<Oid>,
    compatible: Option<Oid>,
    compatible_range: Option<Oid>,
}

impl Binder<'_> {
    /// The best candidate. Literals and parameters without a type are given as UNKNOWN.
    pub(crate) fn choose<F: Clone>(
        &self,
        mut candidates: Vec<Candidate<F>>,
        given: &[Oid],
    ) -> Result<Candidate<F>, NoMatch> {
        if let Some(exact) = candidates.iter().position(|candidate| *candidate.args == *given) {
            return Ok(candidates.swap_remove(exact));
        }
        candidates.retain(|candidate| self.instance(&candidate.args, given).is_some());
        // A new cast must not change what stored definitions call.
        keep_best(&mut candidates, given, &|declared, given| {
            !self.needs_user_cast(given, declared)
        });
        keep_best(&mut candidates, given, &|declared, given| declared == given);
        keep_best(&mut candidates, given, &|declared, given| {
            declared == given
                || self.is_preferred(declared) && self.category(declared) == self.category(given)
        });
        if candidates.len() > 1 {
            self.narrow_by_category(&mut candidates, given);
        }
        if candidates.len() > 1 {
            self.narrow_by_known_type(&mut candidates, given);
        }
        if self.is_lenient() {
            keep_best(&mut candidates, given, &|declared, _| declared == Oid::TEXT);
            keep_best(&mut candidates, given, &|declared, _| self.is_preferred(declared));
            candidates.truncate(1);
        }
        match candidates.pop() {
            None => Err(NoMatch::Undefined),
            Some(only) if candidates.is_empty() => Ok(only),
            Some(_) => Err(NoMatch::Ambiguous),
        }
    }

    /// An unknown argument is a string if some candidate takes one, and otherwise of the category
    /// that all agree on. Within it, preferred types win.
    fn narrow_by_category<F: Clone>(&self, candidates: &mut Vec<Candidate<F>>, given: &[Oid]) {
        let mut narrowed = candidates.clone();
        for (index, _) in given.iter().enumerate().filter(|(_, ty)| **ty == Oid::UNKNOWN) {
            let declared = |candidate: &Candidate<F>| candidate.args.get(index).copied().unwrap_or_default();
            let mut categories: Vec<_> = candidates
                .iter()
                .map(|found| self.category(declared(found)))
                .collect();
            categories.dedup();
            let category = match categories.as_slice() {
                [only] => *only,
                several if several.contains(&Category::String) => Category::String,
                _ => return,
            };
            let fits = |found: &Candidate<F>| self.category(declared(found)) == category;
            let is_preferred = |found: &Candidate<F>| fits(found) && self.is_preferred(declared(found));
            match candidates.iter().any(is_preferred) {
                true => narrowed.retain(is_preferred),
                false => narrowed.retain(fits),
            }
        }
        if !narrowed.is_empty() {
            *candidates = narrowed;
        }
    }

    /// If all known arguments have one type, the unknown ones are assumed to have it, too.
    fn narrow_by_known_type<F>(&self, candidates: &mut Vec<Candidate<F>>, given: &[Oid]) {
        let mut known = given.iter().filter(|ty| **ty != Oid::UNKNOWN);
        if let Some(first) = known.next()
            && known.all(|other| other == first)
        {
            let assumed = vec![*first; given.len()];
            let fits = |candidate: &Candidate<F>| self.instance(&candidate.args, &assumed).is_some();
            if candidates.iter().any(fits) {
                candidates.retain(fits);
            }
        }
    }

    /// Matches arguments with a signature. `None` if it does not accept them.
    pub(crate) fn instance(&self, declared: &[Oid], given: &[Oid]) -> Option<Instance> {
        let mut instance = Instance::default();
        let mut compatible = Vec::new();
        let agree = |slot: &mut Option<Oid>, ty: Oid| (*slot.get_or_insert(ty) == ty).then_some(());
        for (&declared, &given) in declared.iter().zip(given) {
            match self.relaxed(declared) {
                _ if given == Oid::UNKNOWN => {}
                Oid::ANY => {}
                Oid::ANYNONARRAY | Oid::ANYCOMPATIBLENONARRAY if self.element_of(given).is_some() => {
                    return None;
                }
                Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYENUM => agree(&mut instance.element, given)?,
                Oid::ANYARRAY => {
                    agree(&mut instance.element, self.element_of(given)?)?;
                    agree(&mut instance.array, given)?;
                }
                Oid::ANYRANGE | Oid::ANYMULTIRANGE => {
                    let range = match declared {
                        Oid::ANYRANGE => Some(given).filter(|ty| ty.is_range()),
                        _ => given.range(),
                    };
                    agree(&mut instance.range, range?)?;
                    agree(&mut instance.element, self.catalog.subtype(given)?)?;
                }
                Oid::ANYCOMPATIBLERANGE | Oid::ANYCOMPATIBLEMULTIRANGE => {
                    let range = match declared {
                        Oid::ANYCOMPATIBLERANGE => Some(given).filter(|ty| ty.is_range()),
                        _ => given.range(),
                    };
                    agree(&mut instance.compatible_range, range?)?;
                    compatible.push(self.catalog.subtype(given)?);
                }
                Oid::ANYCOMPATIBLE | Oid::ANYCOMPATIBLENONARRAY => compatible.push(given),
                Oid::ANYCOMPATIBLEARRAY => compatible.push(self.element_of(given)?),
                _ if self.is_implicit(given, declared) => {}
                _ => return None,
            }
        }
        if declared.contains(&Oid::ANYENUM) && self.category(instance.element?) != Category::Enum {
            return None;
        }
        if !compatible.is_empty() {
            let common = self
                .common_type(compatible.iter().copied().map(Type::from), "")
                .ok()?
                .oid;
            let all_convert = compatible.iter().all(|ty| self.is_implicit(*ty, common));
            // A range cannot be converted to one of another subtype.
            let fits = |range| self.catalog.subtype(range) == Some(common);
            instance.compatible =
                Some((all_convert && instance.compatible_range.is_none_or(fits)).then_some(common)?);
        }
        Some(instance)
    }

    /// The actual type for a declared one.
    pub(crate) fn instantiate(&self, declared: Oid, instance: Instance) -> SqlResult<Oid> {
        let compatible = instance.compatible.or(instance.element).unwrap_or(Oid::TEXT);
        let undetermined = || {
            let message = "could not determine polymorphic type because input has type unknown";
            SqlError::type_mismatch(message)
        };
        let element = || {
            instance
                .element
                .or(self.is_lenient().then_some(compatible))
                .ok_or_else(undetermined)
        };
        match declared {
            Oid::ANYELEMENT | Oid::ANYNONARRAY | Oid::ANYENUM => element(),
            Oid::ANYARRAY => instance.array.map_or_else(|| self.array_type(element()?), Ok),
            Oid::ANYRANGE => instance.range.ok_or_else(undetermined),
            Oid::ANYMULTIRANGE => instance.range.and_then(Oid::multirange).ok_or_else(undetermined),
            Oid::ANYCOMPATIBLERANGE => instance.compatible_range.ok_or_else(undetermined),
            Oid::ANYCOMPATIBLEMULTIRANGE => instance
                .compatible_range
                .and_then(Oid::multirange)
                .ok_or_else(undetermined),
            Oid::ANYCOMPATIBLE | Oid::ANYCOMPATIBLENONARRAY => Ok(compatible),
            Oid::ANYCOMPATIBLEARRAY => self.array_type(compatible),
            concrete => Ok(concrete),
        }
    }

    /// Legacy definitions may mix types where polymorphic arguments have to agree.
    fn relaxed(&self, declared: Oid) -> Oid {
        match declared {
            Oid::ANYELEMENT if self.is_lenient() => Oid::ANYCOMPATIBLE,
            Oid::ANYARRAY if self.is_lenient() => Oid::ANYCOMPATIBLEARRAY,
            _ => declared,
        }
    }
}

/// Keeps the candidates with the most arguments for which `counts(declared, given)` is true.
fn keep_best<F>(candidates: &mut Vec<Candidate<F>>, given: &[Oid], counts: &dyn Fn(Oid, Oid) -> bool) {
    if candidates.len() > 1 {
        let score = |candidate: &Candidate<F>| {
            let pairs = candidate.args.iter().zip(given);
            pairs
                .filter(|(declared, given)| counts(**declared, **given))
                .count()
        };
        let best = candidates.iter().map(score).max();
        candidates.retain(|candidate| Some(score(candidate)) == best);
    }
}
