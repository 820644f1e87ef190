//! Keeps constraints and triggers from refusing or changing the source's rows until the cutover.
//!
//! A subscription skips foreign keys and ordinary triggers anyway. A valid CHECK constraint that
//! depends on nothing but its row holds for all rows of the source, so it stays too, and the
//! cutover need not validate it.

use serde::{Deserialize, Serialize};

use super::definitions::{Definitions, Reader, by_name};
use super::server::{Server, is_refusal};
use super::state::{Phase, State};
use crate::failure::Failure;
use crate::shell::remark;

/// The source's CHECK constraints that some of its rows may violate. `pg_depend` omits built-in
/// functions, so they are taken from the expression's tree.
const UNRELIABLE: &str = r"SELECT format('constraint %I of %s', conname,
        CASE conrelid WHEN 0 THEN format_type(contypid, NULL) ELSE conrelid::regclass::text END)
    FROM pg_constraint
    WHERE contype = 'c' AND (NOT convalidated OR conbin::text ~ '\{(SQLVALUEFUNCTION|COERCEVIAIO|ROWCOMPARE)'
        OR EXISTS (
            SELECT FROM regexp_matches(conbin::text, 'funcid ([0-9]+)', 'g') AS called (id)
                JOIN pg_proc p ON p.oid = id[1]::oid
            WHERE provolatile <> 'i' OR p.oid >= 16384))";

/// A dropped constraint or a disabled trigger.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Suspended {
    /// Its name among the [`Definitions`].
    name: String,
    /// The definition that it had in the source when it was suspended.
    source: Option<String>,
    /// The one that it had in Meridian.
    target: String,
    /// The statements that bring it back, without reading rows.
    pub restoration: String,
    /// The statement that then makes a constraint valid, if it was.
    validation: Option<String>,
}

/// Suspends what is in force in the target, within its open transaction. Every run does so, because
/// the user may have repeated a schema change of the source.
pub(super) async fn suspend(source: &Server, target: &Server, state: &mut State) -> Result<(), Failure> {
    let unreliable = by_name(source, UNRELIABLE).await?;
    let mut found = target.query(include_str!("suspension.sql")).await?;
    found.retain(|row| row.value(4).is_none() || unreliable.contains_key(row.text(0)));
    if found.is_empty() {
        return Ok(());
    }
    let definitions = Reader::new(source, target, true).await?.read(source).await?;
    for row in found {
        let name = row.text(0);
        target.run(row.text(2)).await?;
        state.suspended.retain(|earlier| earlier.name != name);
        state.suspended.push(Suspended {
            name: name.to_owned(),
            source: definitions.get(name).cloned(),
            target: row.text(1).to_owned(),
            restoration: row.text(3).to_owned(),
            validation: row.value(4).map(str::to_owned),
        });
    }
    state.enter(Phase::Suspending, target).await
}

/// Forgets what the source has changed or dropped since, and adds the rest to the definitions of
/// the target.
pub(super) fn anticipate(all: &mut Vec<Suspended>, source: &Definitions, target: &mut Definitions) {
    all.retain(|suspended| source.get(&suspended.name) == suspended.source.as_ref());
    target.extend(
        all.iter()
            .map(|suspended| (suspended.name.clone(), suspended.target.clone())),
    );
}

/// Brings all back in the transaction that enters the next phase. `is_lenient`: without those that
/// no longer fit the schema.
pub(super) async fn restore(
    target: &Server,
    state: &mut State,
    next: Phase,
    is_lenient: bool,
) -> Result<(), Failure> {
    target.run("BEGIN").await?;
    if state.phase == Phase::Suspending {
        for suspended in std::mem::take(&mut state.suspended) {
            let name = &suspended.name;
            match target.attempt(&suspended.restoration).await? {
                Ok(_) => state.suspended.push(suspended),
                Err(error) if is_lenient && is_refusal(&error) => {
                    remark(&format!("the {name} is not restored: {}", error.message))
                }
                Err(error) => {
                    return Err(target
                        .failure(&error)
                        .advise(format!("this was in: {}", suspended.restoration))
                        .advise(
                            "create what it needs in Meridian, or go without it by --accept-definitions",
                        ));
                }
            }
        }
    }
    state.enter(next, target).await?;
    target.run("COMMIT").await
}

/// Validates the restored constraints. One that old rows violate still applies to new ones, as in
/// the source.
pub(super) async fn validate(target: &Server, all: &[Suspended]) -> Result<(), Failure> {
    target.apply_defaults().await?;
    for Suspended { name, validation, .. } in all {
        if let Some(statement) = validation
            && let Err(error) = target.judge(statement).await?
        {
            remark(&format!(
                "the {name} is NOT VALID, so it checks only new and changed rows: {}",
                error.message
            ));
        }
    }
    target.apply_settings().await
}
