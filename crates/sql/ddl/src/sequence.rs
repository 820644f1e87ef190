//! CREATE SEQUENCE and ALTER SEQUENCE, and the sequences of columns.

use meridian_sql_executor::SchemaLock;
use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::{Object, Sequence};
use meridian_sql_ir::privileges::Acl;
use meridian_sql_parser::ast::{self, ObjectKind, Persistence, QualifiedName, SequenceOption};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use super::Ddl;

impl Ddl<'_> {
    pub(super) async fn create_sequence(&mut self, create: &ast::CreateSequence) -> SqlResult<()> {
        let ast::CreateSequence {
            name,
            persistence,
            if_not_exists,
            options,
        } = create;
        let (schema, name, is_temporary) = self.placed(name, *persistence == Persistence::Temporary).await?;
        let is_unlogged = *persistence == Persistence::Unlogged;
        if is_unlogged && is_temporary {
            let what = "only temporary relations may be created in temporary schemas";
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        if !self.exists(schema, &name, *if_not_exists)? {
            refuse_identity_options(options)?;
            let sequence = self.sequence(schema, name, Oid::INT8.into(), options).await?;
            if is_temporary {
                self.temporary.push((sequence.oid, false));
            }
            self.put(Object::Sequence(Sequence {
                is_unlogged,
                ..sequence
            }));
        }
        Ok(())
    }

    /// The descriptor of a new sequence with these options.
    pub(super) async fn sequence(
        &mut self,
        schema: Oid,
        name: String,
        ty: Type,
        options: &[SequenceOption],
    ) -> SqlResult<Sequence> {
        let mut sequence = Sequence {
            oid: self.oid().await?,
            schema,
            name,
            owner: self.context.user.clone(),
            ty,
            start: 1,
            increment: 1,
            min: 1,
            max: i64::MAX,
            cycles: false,
            cache: 1,
            generation: 0,
            owned_by: None,
            needs_usage: true,
            is_unlogged: false,
            acl: Acl::default(),
            comment: None,
        };
        let first = self
            .set_sequence_options(&mut sequence, options, true)?
            .unwrap_or(sequence.start);
        check_within(&sequence, "RESTART", first)?;
        self.run.transaction.pending_sequences.restart(&sequence, first);
        Ok(sequence)
    }

    pub(super) async fn alter_sequence(&mut self, alter: &ast::AlterSequence) -> SqlResult<()> {
        let ast::AlterSequence {
            name,
            if_exists,
            options,
        } = alter;
        if let Some(oid) = self.owned_if_exists(name, *if_exists)? {
            self.require_kind(oid, &name.name, ObjectKind::Sequence)?;
            if let Some(old) = self.catalog.sequence(oid).cloned() {
                self.change_sequence(old, options).await?;
            }
        }
        Ok(())
    }

    /// Gives a sequence other options.
    pub(super) async fn change_sequence(
        &mut self,
        old: Sequence,
        options: &[SequenceOption],
    ) -> SqlResult<()> {
        refuse_identity_options(options)?;
        if options
            .iter()
            .any(|option| matches!(option, SequenceOption::OwnedBy(_)))
        {
            self.lock_attachment(old.oid);
        }
        let mut new = old.clone();
        if let Some(value) = self.set_sequence_options(&mut new, options, false)? {
            return self.restart(new, Some(value)).await;
        }
        // Dumps set the owner of each sequence, which changes no value.
        if options
            .iter()
            .any(|option| !matches!(option, SequenceOption::OwnedBy(_)))
        {
            self.begin_generation(&mut new).await?;
            check_within(&new, "RESTART", self.run.continue_sequence(&old, &new).await?)?;
        } else {
            let lock = SchemaLock::Relation(old.oid, LockMode::ShareRowExclusive);
            self.run.transaction.locks.add_schema_locks([lock]);
        }
        self.put(Object::Sequence(new));
        Ok(())
    }

    /// Lets a sequence begin again, at this value or at its start.
    pub(super) async fn restart(&mut self, mut sequence: Sequence, value: Option<i64>) -> SqlResult<()> {
        let value = value.unwrap_or(sequence.start);
        check_within(&sequence, "RESTART", value)?;
        self.begin_generation(&mut sequence).await?;
        self.run.transaction.pending_sequences.restart(&sequence, value);
        self.put(Object::Sequence(sequence));
        Ok(())
    }

    async fn begin_generation(&mut self, sequence: &mut Sequence) -> SqlResult<()> {
        sequence.generation = self.oid().await?.0;
        let locks = &self.run.transaction.locks;
        locks.add_schema_locks([SchemaLock::Sequence(sequence.oid)]);
        Ok(())
    }

    /// Applies options, whose order does not matter. Returns the value of RESTART.
    fn set_sequence_options(
        &self,
        sequence: &mut Sequence,
        options: &[SequenceOption],
        is_new: bool,
    ) -> SqlResult<Option<i64>> {
        // `Some(None)` asks for the default, which depends on other options.
        let [mut min, mut max, mut start] = [is_new.then_some(None); 3];
        let (mut restart, mut old_range) = (None, None);
        for option in options {
            match option {
                SequenceOption::As(name) => {
                    old_range = range_of(sequence.ty).ok().filter(|_| !is_new);
                    sequence.ty = self.binder().data_type(name)?;
                }
                SequenceOption::Increment(value) => sequence.increment = *value,
                SequenceOption::MinValue(value) => min = Some(*value),
                SequenceOption::MaxValue(value) => max = Some(*value),
                SequenceOption::Start(value) => start = Some(Some(*value)),
                SequenceOption::Restart(value) => restart = Some(*value),
                SequenceOption::Cache(value) => sequence.cache = *value,
                SequenceOption::Cycle(cycles) => sequence.cycles = *cycles,
                SequenceOption::OwnedBy(column) => {
                    sequence.owned_by = self.owning_column(sequence, column.as_ref())?
                }
                SequenceOption::Logged(is_logged) => sequence.is_unlogged = !is_logged,
                // The identity column has named its sequence by it.
                SequenceOption::SequenceName(_) => {}
            }
        }
        let (lowest, highest) = range_of(sequence.ty)?;
        let is_ascending = sequence.increment > 0;
        // A bound that came from the type changes with it.
        sequence.min = match min {
            Some(Some(value)) => value,
            _ if old_range.is_some_and(|(old, _)| old == sequence.min) => lowest,
            Some(None) if is_ascending => 1,
            Some(None) => lowest,
            None => sequence.min,
        };
        sequence.max = match max {
            Some(Some(value)) => value,
            _ if old_range.is_some_and(|(_, old)| old == sequence.max) => highest,
            Some(None) if is_ascending => highest,
            Some(None) => -1,
            None => sequence.max,
        };
        if let Some(start) = start {
            sequence.start = start.unwrap_or(if is_ascending { sequence.min } else { sequence.max });
        }
        // Stored bounds may exceed their type, which must not keep other options from changing.
        if min.is_some() || max.is_some() || old_range.is_some() {
            check_bounds(sequence)?;
        }
        check_options(sequence)?;
        Ok(restart.map(|value| value.unwrap_or(sequence.start)))
    }

    /// The relation and the column that OWNED BY names.
    fn owning_column(
        &self,
        sequence: &Sequence,
        named: Option<&(QualifiedName, ast::Ident)>,
    ) -> SqlResult<Option<(Oid, u32)>> {
        if let Some((table, id)) = sequence.owned_by
            && let Some(table) = self.catalog.table(table)
            && table
                .column(id)
                .is_some_and(|column| meridian_sql_pg_catalog::is_identity_of(sequence, column))
        {
            return Err(
                SqlError::no_feature("cannot change ownership of identity sequence")
                    .detail(format!(
                        "Sequence \"{}\" is linked to table \"{}\".",
                        sequence.name, table.name
                    ))
                    .hint("Use ALTER TABLE … DROP IDENTITY."),
            );
        }
        let Some((relation, column)) = named else {
            return Ok(None);
        };
        let oid = self.relation_named(relation)?;
        let object = self.catalog.object(oid);
        if self.catalog.index(oid).is_some() || object.is_some_and(|found| found.as_sequence().is_some()) {
            let what = format!("sequence cannot be owned by relation \"{}\"", relation.name);
            return Err(SqlError::wrong_object(what));
        }
        let wrong = |what| Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
        let roles = &self.context.roles;
        // Where nobody logs in, all owners that are no roles are shown as one.
        let is_shown = |owner: &str| !roles.is_open() || roles.get(owner).is_some();
        let differs = |owner: &str| owner != sequence.owner && (is_shown(owner) || is_shown(&sequence.owner));
        if object.is_some_and(|found| differs(found.owner())) {
            return wrong("sequence must have same owner as table it is linked to");
        }
        match object.filter(|found| found.schema() == sequence.schema) {
            Some(object) => Ok(Some((
                oid,
                meridian_sql_pg_catalog::names::column(object, &column.value)?.id,
            ))),
            None => wrong("sequence must be in same schema as table it is linked to"),
        }
    }
}

fn refuse_identity_options(options: &[SequenceOption]) -> SqlResult<()> {
    if options.iter().any(|option| {
        matches!(
            option,
            SequenceOption::SequenceName(_) | SequenceOption::Logged(_)
        )
    }) {
        let what = "SEQUENCE NAME, LOGGED and UNLOGGED are only options of a new identity column";
        return Err(SqlError::syntax(what));
    }
    Ok(())
}

fn range_of(ty: Type) -> SqlResult<(i64, i64)> {
    match ty.oid {
        Oid::INT2 => Ok((i16::MIN.into(), i16::MAX.into())),
        Oid::INT4 => Ok((i32::MIN.into(), i32::MAX.into())),
        Oid::INT8 => Ok((i64::MIN, i64::MAX)),
        _ => Err(SqlError::invalid_value(
            "sequence type must be smallint, integer, or bigint",
        )),
    }
}

/// Refuses options that contradict each other.
fn check_options(sequence: &Sequence) -> SqlResult<()> {
    let Sequence {
        start,
        min,
        max,
        cache,
        increment,
        ..
    } = *sequence;
    if increment == 0 {
        return Err(SqlError::invalid_value("INCREMENT must not be zero"));
    }
    if min >= max {
        return Err(SqlError::invalid_value(format!(
            "MINVALUE ({min}) must be less than MAXVALUE ({max})"
        )));
    }
    if cache < 1 {
        return Err(SqlError::invalid_value(format!(
            "CACHE ({cache}) must be greater than zero"
        )));
    }
    check_within(sequence, "START", start)
}

fn check_within(sequence: &Sequence, option: &str, value: i64) -> SqlResult<()> {
    let (word, name, bound) = match value {
        _ if value < sequence.min => ("less", "MINVALUE", sequence.min),
        _ if value > sequence.max => ("greater", "MAXVALUE", sequence.max),
        _ => return Ok(()),
    };
    Err(SqlError::invalid_value(format!(
        "{option} value ({value}) cannot be {word} than {name} ({bound})"
    )))
}

fn check_bounds(sequence: &Sequence) -> SqlResult<()> {
    let Sequence { ty, min, max, .. } = *sequence;
    let (lowest, highest) = range_of(ty)?;
    for (name, bound) in [("MAXVALUE", max), ("MINVALUE", min)] {
        if !(lowest..=highest).contains(&bound) {
            let ty = ty.oid.built_in().map_or("", |found| found.sql_name);
            return Err(SqlError::invalid_value(format!(
                "{name} ({bound}) is out of range for sequence data type {ty}"
            )));
        }
    }
    Ok(())
}
