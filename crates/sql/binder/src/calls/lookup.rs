//! Finds the function for a call, and arranges its arguments: by name, as defaults, or VARIADIC.

use meridian_sql_functions::extensions;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Descriptor, Implementation};
use meridian_sql_ir::system::MERIDIAN_ALIAS;
use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_types::error::state;
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type, missing};

use super::intrinsics;
use crate::overloads::{Candidate, NoMatch};
use crate::{Binder, is_polymorphic};

/// The schema of the functions that PostgreSQL does not have. It is not in the catalog.
const OWN_SCHEMA: &str = "meridian";

/// The arguments of a call as they are written.
pub(super) struct Arguments<'e> {
    pub(super) values: Vec<Expr>,
    /// The names of the last values.
    pub(super) names: Vec<&'e str>,
    /// Whether the last value is marked VARIADIC.
    pub(super) is_variadic: bool,
}

impl Arguments<'_> {
    pub(super) fn positional(values: Vec<Expr>) -> Self {
        Self {
            values,
            names: Vec::new(),
            is_variadic: false,
        }
    }

    /// For each value the parameter that takes it; `None` if the function has other parameters.
    fn parameters(&self, function: &Descriptor, is_lenient: bool) -> Option<Vec<usize>> {
        let (count, declared) = (self.values.len(), function.args.len());
        if function.is_variadic && !self.is_variadic {
            // Legacy definitions may pass no variadic argument at all.
            let fits = self.names.is_empty() && count + usize::from(is_lenient) >= declared;
            return fits.then(|| {
                (0..count)
                    .map(|index| index.min(declared.saturating_sub(1)))
                    .collect()
            });
        }
        let positional = count - self.names.len();
        let mut parameters: Vec<usize> = (0..positional).collect();
        for name in &self.names {
            parameters.push(
                function
                    .arg_names
                    .iter()
                    .position(|known| known == name)
                    .filter(|index| *index >= positional)?,
            );
        }
        let mut required = 0..declared.saturating_sub(function.defaults.len());
        (count <= declared && required.all(|index| parameters.contains(&index))).then_some(parameters)
    }
}

/// A function with all its arguments, converted and in the order of its parameters.
pub(crate) struct Resolved {
    pub(crate) function: &'static Descriptor,
    pub(crate) args: Vec<Expr>,
    pub(crate) ty: Type,
    /// Whether the last argument is an array of the variadic ones.
    pub(crate) is_variadic: bool,
}

impl Binder<'_> {
    /// The overloads of a name.
    pub fn overloads(&self, name: &QualifiedName) -> SqlResult<Vec<&'static Descriptor>> {
        let schema = match name.schema.as_deref() {
            Some(MERIDIAN_ALIAS) => Some(OWN_SCHEMA),
            schema => schema,
        };
        match schema {
            Some(OWN_SCHEMA) => self.check_database(name)?,
            _ => drop(self.qualifying_schema(name)?),
        }
        let owner = extensions::of_function(&name.name);
        let is_absent = owner.is_some_and(|(extension, is_always_there)| {
            !is_always_there && self.catalog.extension_schema(extension).is_none()
        });
        let is_visible = |function: &&Descriptor| match schema {
            _ if function.is_operator || is_absent => false,
            _ if matches!(owner, Some(("fuzzystrmatch", _))) && self.is_replaced(function, schema) => false,
            None if !function.is_listed_in(self.catalog) && self.has_own_routine(&name.name) => false,
            _ if self.is_lenient() => true,
            _ if function.is_internal => false,
            Some(schema) => {
                schema == function.schema
                    || is_relocatable(function.name)
                    || self
                        .extension_schema(function)
                        .is_some_and(|own| self.catalog.schema_name(own) == schema)
            }
            None => {
                function.schema == "pg_catalog"
                    || self
                        .search_path
                        .iter()
                        .any(|schema| self.catalog.schema_name(*schema) == function.schema)
            }
        };
        Ok(self
            .builtins
            .functions
            .named(&name.name)
            .iter()
            .filter(is_visible)
            .collect())
    }

    /// Whether a user's function stands in for one of `fuzzystrmatch`. Earlier versions created
    /// that extension without its functions, so a database may have both. An overload for other
    /// types does not stand in, because it could not take the calls.
    fn is_replaced(&self, function: &Descriptor, schema: Option<&str>) -> bool {
        let is_found = |own: Oid| match schema {
            Some(schema) => self.catalog.schema_name(own) == schema,
            // Stored definitions qualify the functions of users.
            None => !self.is_stored() && self.search_path.contains(&own),
        };
        let mut routines = self.catalog.routines_named(function.name);
        routines.any(|routine| {
            let mut pairs = function.args.iter().zip(routine.inputs());
            is_found(routine.schema)
                && routine.inputs().count() == function.args.len()
                && pairs
                    .all(|(ty, own)| *ty == own.ty || is_polymorphic(own.ty) || self.is_implicit(*ty, own.ty))
        })
    }

    pub(super) fn resolve_call(
        &mut self,
        name: &str,
        overloads: &[&'static Descriptor],
        args: Arguments<'_>,
    ) -> SqlResult<Resolved> {
        let given: Vec<Oid> = args.values.iter().map(|value| value.ty.oid).collect();
        let mut candidates = self.candidates(overloads, &args);
        // PostgreSQL finds `age('2000-01-01')` ambiguous, but stored views have it for a timestamp.
        if given == [Oid::UNKNOWN] {
            candidates.retain(|found| found.function.name != "age" || found.function.args != [Oid::XID]);
        }
        let chosen = self.choose(candidates, &given);
        let Candidate {
            function,
            args: declared,
        } = chosen.map_err(|why| self.no_function(name, &args, why))?;
        let instance = self.instance(&declared, &given).unwrap_or_default();
        let parameters = args.parameters(function, self.is_lenient()).unwrap_or_default();
        let mut values = Vec::new();
        for ((value, declared), parameter) in args.values.into_iter().zip(declared.iter()).zip(&parameters) {
            let mut value = match *declared {
                // Such an argument says nothing about the type of a parameter.
                Oid::ANY if matches!(value.kind, Kind::Param(_)) => value,
                Oid::ANY => self.settled(value)?,
                declared => self.implicitly(value, self.instantiate(declared, instance)?)?,
            };
            if prints(function, *declared) {
                value = self.printable(value)?;
            }
            values.push((*parameter, value));
        }
        let optional = function
            .args
            .iter()
            .enumerate()
            .rev()
            .zip(function.defaults.iter().rev());
        for ((parameter, declared), default) in optional.filter(|((index, _), _)| !parameters.contains(index))
        {
            let ty = self.instantiate(*declared, instance)?;
            values.push((parameter, Expr::constant(self.literal(default, ty.into())?, ty)));
        }
        values.sort_by_key(|(parameter, _)| *parameter);
        let is_variadic = args.is_variadic && function.is_variadic;
        if let Some((_, array)) = values.last_mut().filter(|_| is_variadic) {
            *array = self.variadic_array(function, array.take())?;
        }
        Ok(Resolved {
            function,
            args: values.into_iter().map(|(_, value)| value).collect(),
            ty: self.instantiate(function.result, instance)?.into(),
            is_variadic,
        })
    }

    pub(super) fn candidates(
        &self,
        overloads: &[&'static Descriptor],
        args: &Arguments<'_>,
    ) -> Vec<Candidate> {
        let mut candidates: Vec<Candidate> = Vec::new();
        for &function in overloads {
            let Some(parameters) = args.parameters(function, self.is_lenient()) else {
                continue;
            };
            let mut types: Vec<Oid> = parameters
                .iter()
                .filter_map(|index| function.args.get(*index).copied())
                .collect();
            if let Some(last) = types
                .last_mut()
                .filter(|_| function.is_variadic && args.is_variadic)
            {
                *last = self.array_of(*last).unwrap_or(Oid::ANY);
            }
            match candidates.iter_mut().find(|known| *known.args == types) {
                Some(known) if known.function.is_variadic => known.function = function,
                Some(_) => {}
                None => candidates.push(Candidate {
                    function,
                    args: types.into(),
                }),
            }
        }
        candidates
    }

    fn variadic_array(&self, function: &Descriptor, array: Expr) -> SqlResult<Expr> {
        let ty = array.ty;
        if self.element_of(ty.oid).is_none() {
            return Err(SqlError::type_mismatch("VARIADIC argument must be an array"));
        }
        // A NULL array makes the result NULL, except that `format` takes it for an empty one.
        Ok(match function.name {
            "format" => Expr::new(
                Kind::Coalesce(vec![array, Expr::new(Kind::Array(Vec::new()), ty)]),
                ty,
            ),
            _ => array,
        })
    }

    pub(super) fn no_function(&self, name: &str, args: &Arguments<'_>, why: NoMatch) -> SqlError {
        let unqualified = name.rsplit('.').next().unwrap_or(name);
        if let Some(extension) = missing::extension_of(unqualified)
            && self.catalog.extension_schema(extension).is_some()
            && self.catalog.routines_named(unqualified).next().is_none()
        {
            return SqlError::unsupported(format!("the function {unqualified} of {extension}"));
        }
        let bare = name
            .strip_prefix("pg_catalog.")
            .or(name.strip_prefix("information_schema."))
            .unwrap_or(name);
        if self
            .builtins
            .functions
            .named(bare)
            .iter()
            .all(|function| function.is_internal)
            && (missing::is_function(bare) || args.values.len() == 1 && missing::is_type(bare))
            && !intrinsics::NAMES.contains(&bare)
            && !crate::composites::JSON_FUNCTIONS.contains(&bare)
            && !BUILT_IN.iter().any(|ty| ty.name == bare)
        {
            return SqlError::unsupported(format!("the function {bare}"));
        }
        if matches!(bare, "min" | "max") && matches!(args.values.as_slice(), [value] if value.ty.oid.is_row())
        {
            return SqlError::unsupported(format!("the function {bare}(record)"));
        }
        let call = self.shown_call(name, args);
        match why {
            NoMatch::Undefined => SqlError::new(state::UNDEFINED_FUNCTION, format!("function {call} does not exist"))
                .hint("No function matches the given name and argument types. You might need to add explicit type casts."),
            NoMatch::Ambiguous => SqlError::new(state::AMBIGUOUS_FUNCTION, format!("function {call} is not unique"))
                .hint("Could not choose a best candidate function. You might need to add explicit type casts."),
        }
    }
}

/// The functions of extensions are found in whichever schema a dump expects them. So are
/// the helpers of `information_schema`.
pub(crate) fn is_relocatable(name: &str) -> bool {
    name == "gen_random_uuid" || name.starts_with("_pg_") || extensions::of_function(name).is_some()
}

/// Whether a function turns an argument of any type into text, without knowing the catalog.
fn prints(function: &Descriptor, declared: Oid) -> bool {
    matches!(declared, Oid::ANY | Oid::ANYELEMENT | Oid::ANYARRAY | Oid::RECORD)
        && matches!(function.result, Oid::TEXT | Oid::CSTRING | Oid::JSON | Oid::JSONB)
        && !matches!(function.implementation, Implementation::Catalog(_))
}
