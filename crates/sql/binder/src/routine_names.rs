//! Routines by their names and signatures.

use std::sync::Arc;

use meridian_sql_ir::catalog::{PG_CATALOG, Routine, stored_name};
use meridian_sql_ir::system::MERIDIAN_ALIAS;
use meridian_sql_parser::ast::{self, ParameterMode, ParameterType, QualifiedName, RoutineKind};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::{Binder, Found};

/// Whether a type is polymorphic: each call decides what it stands for.
pub fn is_polymorphic(ty: Oid) -> bool {
    ty != Oid::ANY && ty.built_in().is_some_and(|found| found.name.starts_with("any"))
}

impl Binder<'_> {
    /// The schemas in which the name of a routine is looked for, in order. The temporary one must
    /// be named, so that nobody can slip a function into the body of another.
    pub(crate) fn routine_schemas(&self, name: &QualifiedName) -> SqlResult<Vec<Oid>> {
        match name.schema.as_deref() {
            Some(MERIDIAN_ALIAS) => return Ok(Vec::new()),
            Some("meridian") if self.catalog.schema("meridian").is_err() => return Ok(Vec::new()),
            _ => {}
        }
        if let Some(schema) = self.qualifying_schema(name)? {
            return Ok(vec![schema]);
        }
        let implied = Some(PG_CATALOG).filter(|schema| !self.search_path.contains(schema));
        let path = self.search_path.iter().copied();
        let usable =
            path.filter(|schema| self.is_usable(*schema) && !self.catalog.is_temporary_schema(*schema));
        Ok(implied.into_iter().chain(usable).collect())
    }

    /// The routines that a name can mean, without those that an earlier schema shadows.
    pub fn visible_routines(&self, name: &QualifiedName) -> SqlResult<Vec<Arc<Routine>>> {
        let mut visible: Vec<Arc<Routine>> = Vec::new();
        for schema in self.routine_schemas(name)? {
            for routine in self
                .catalog
                .routines_named(&name.name)
                .filter(|found| found.schema == schema)
            {
                let inputs = routine.input_types();
                if visible.iter().all(|known| known.input_types() != inputs) {
                    visible.push(routine.clone());
                }
            }
        }
        Ok(visible)
    }

    /// The routine with exactly these types of inputs.
    pub fn find_routine(&self, name: &QualifiedName, inputs: &[Oid]) -> SqlResult<Arc<Routine>> {
        let mut visible = self.visible_routines(name)?.into_iter();
        let found = visible.find(|routine| routine.input_types() == inputs);
        found.ok_or_else(|| self.no_routine(RoutineKind::Function, name, Some(inputs)))
    }

    /// The routine that ALTER, DROP, COMMENT or GRANT names.
    pub fn routine_with(&self, kind: RoutineKind, signature: &ast::Signature) -> SqlResult<Arc<Routine>> {
        let ast::Signature { name, parameters } = signature;
        let mut visible = self.visible_routines(name)?;
        let Some(parameters) = parameters else {
            visible.retain(|routine| kind.includes(routine.is_procedure));
            if visible.len() > 1 {
                let what = format!("{} name \"{}\" is not unique", kind.name(), name.dotted());
                let hint = format!(
                    "Specify the argument list to select the {} unambiguously.",
                    kind.name()
                );
                return Err(SqlError::new(state::AMBIGUOUS_FUNCTION, what).hint(hint));
            }
            return visible.pop().ok_or_else(|| self.no_routine(kind, name, None));
        };
        let inputs = parameters
            .iter()
            .filter(|found| found.mode != Some(ParameterMode::Out));
        let types: Vec<Oid> = inputs
            .map(|input| self.signature_type(&input.ty))
            .collect::<SqlResult<_>>()?;
        // The outputs of a procedure may be listed without their mode.
        let has_modes = parameters.iter().any(|found| found.mode.is_some());
        let has_all = |routine: &&Arc<Routine>| {
            let all = routine.parameters.iter().map(|found| found.ty);
            routine.is_procedure && !has_modes && kind.includes(true) && all.eq(types.iter().copied())
        };
        let exact = visible.iter().find(|routine| routine.input_types() == types);
        let mut with_outputs = visible.iter().filter(has_all);
        let found = exact.or_else(|| with_outputs.next());
        if found.is_some_and(|found| with_outputs.any(|other| other.oid != found.oid)) {
            let what = format!("{} name \"{}\" is not unique", kind.name(), name.dotted());
            return Err(SqlError::new(state::AMBIGUOUS_FUNCTION, what).hint("Give each parameter its mode."));
        }
        match found {
            Some(routine) if kind.includes(routine.is_procedure) => Ok(routine.clone()),
            Some(_) => {
                let what = format!("{} is not a {}", self.signature_text(name, &types), kind.name());
                Err(SqlError::wrong_object(what))
            }
            None => Err(self.no_routine(kind, name, Some(&types))),
        }
    }

    fn signature_text(&self, name: &QualifiedName, types: &[Oid]) -> String {
        let types: Vec<String> = types.iter().map(|ty| self.type_name(*ty)).collect();
        format!("{}({})", name.dotted(), types.join(", "))
    }

    fn no_routine(&self, kind: RoutineKind, name: &QualifiedName, types: Option<&[Oid]>) -> SqlError {
        let is_built_in = self.builtins.functions.named(&name.name).iter().any(|found| {
            name.schema.as_ref().is_none_or(|schema| schema == found.schema)
                && !found.is_internal
                && found.is_listed_in(self.catalog)
                && !crate::calls::is_relocatable(found.name)
                && types.is_none_or(|types| types == found.args)
        });
        if is_built_in && kind.includes(false) {
            return SqlError::unsupported(format!("this use of the built-in function {}", name.name));
        }
        let kind = if kind == RoutineKind::Aggregate {
            "aggregate"
        } else if kind.includes(false) {
            "function"
        } else {
            "procedure"
        };
        let what = match types {
            Some([]) if kind == "aggregate" => format!("{kind} {}(*) does not exist", name.dotted()),
            Some(types) => format!("{kind} {} does not exist", self.signature_text(name, types)),
            None => format!("could not find a {kind} named \"{}\"", name.dotted()),
        };
        SqlError::new(state::UNDEFINED_FUNCTION, what)
    }

    /// The type of a parameter or a result. Routines ignore its typmod.
    pub fn signature_type(&self, written: &ParameterType) -> SqlResult<Oid> {
        // The caller decides whether SETOF is allowed.
        let (relation, name) = match written {
            ParameterType::Named(name) => return Ok(self.data_type(name)?.oid),
            ParameterType::OfColumn {
                relation,
                column,
                setof: _,
            } => (relation, column.value.as_str()),
        };
        let found = match self.existing_relation(relation)? {
            Found::System(found) => found
                .columns
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, ty)| *ty),
            Found::Object(object) => {
                let name = stored_name(name, object.columns().map(|column| column.name.as_str()));
                object
                    .columns()
                    .find(|column| column.name == name)
                    .map(|column| column.declared().oid)
            }
        };
        found.ok_or_else(|| SqlError::undefined_column(name, &relation.name))
    }
}
