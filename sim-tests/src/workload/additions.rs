//! Clients that change three numbers with `add`, `min` and `max`, one or several at once, beside
//! ordinary writers of the sum. Owners repeat such operations on newer values (R26), so no client
//! knows what it wrote, and they are not part of the history.
//!
//! ```text
//! for every read, and at the end: the number lies between the result of the operations that were
//! acknowledged before, and the result of all that were not aborted
//! ```

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use meridian_client::{Client, Error, Execute, Key, Outcome as Fate, TxnOptions};
use meridian_types::AtomicOperation::{self, Add, Max, Min};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use super::recorded::text;
use super::{Connect, Connector, Control, Phase};
use crate::cluster::Shared;
use crate::invariants::{Stored, Violation};
use crate::plan::{ADDER_HOST, Plan};
use crate::seams::derive;

/// The first byte of the keys.
const PREFIX: u8 = 0xfe;
const NAME: &str = "R26 numbers equal their committed operations";
/// Each has a key of its own.
const OPERATIONS: [AtomicOperation; 3] = [Add, Min, Max];

/// An operation that a client has sent. Sums and maxima have positive operands, minima negative
/// ones, so each number moves in one direction from 0.
#[derive(Clone, Copy, Debug)]
struct Sent {
    operation: AtomicOperation,
    operand: i64,
    /// `None` while that is unknown.
    is_committed: Option<bool>,
}

/// What the clients have done, and the wrong numbers that they have read.
#[derive(Default)]
pub struct Additions {
    sent: RefCell<Vec<Sent>>,
    violations: RefCell<Vec<Violation>>,
}

impl Additions {
    /// The violations of the run. `stores` is what the storage nodes hold at its end.
    pub fn check(&self, stores: &[Stored]) -> Vec<Violation> {
        for Stored { name, keys, content } in stores {
            for operation in OPERATIONS {
                let key = key(operation);
                if keys.contains(&key.0) {
                    let value = content.get(&key).map(|(_, value)| value.clone());
                    self.judge(name, operation, self.acknowledged(operation), value);
                }
            }
        }
        self.violations.take()
    }

    fn acknowledged(&self, operation: AtomicOperation) -> i64 {
        self.result(operation, |sent| sent.is_committed == Some(true))
    }

    fn result(&self, operation: AtomicOperation, counts: impl Fn(&Sent) -> bool) -> i64 {
        let sent = self.sent.borrow();
        let counted = sent
            .iter()
            .filter(|sent| sent.operation == operation && counts(sent));
        counted.fold(0, |number, sent| match operation {
            Add => number + sent.operand,
            Min => number.min(sent.operand),
            Max => number.max(sent.operand),
        })
    }

    /// Reports a value that has not come as far as `known`, or farther than is possible.
    fn judge(&self, reader: &str, operation: AtomicOperation, known: i64, value: Option<String>) {
        let possible = self.result(operation, |sent| sent.is_committed != Some(false));
        let allowed = known.min(possible)..=known.max(possible);
        let number = value.as_deref().unwrap_or("0").parse();
        if !number.is_ok_and(|number| allowed.contains(&number)) {
            let what = format!("{reader} has {value:?} as the result of {operation:?}, not {allowed:?}");
            self.violations.borrow_mut().push(Violation::new(NAME, what, []));
        }
    }
}

/// The keys at which ranges must begin so that each number lies in another one.
pub fn number_borders() -> [Key; 2] {
    [Min, Max].map(key)
}

fn key(operation: AtomicOperation) -> Key {
    Key::from(vec![PREFIX, b'0' + operation as u8])
}

/// The names of the hosts, which have one client each.
pub(super) fn names(plan: &Plan) -> impl Iterator<Item = String> {
    (1..=plan.adders.len()).map(|number| format!("{ADDER_HOST}{number}"))
}

/// Starts the clients.
pub(super) fn start(sim: &mut Sim<'_>, shared: &Rc<Shared>, control: &Rc<Control>, all: &Rc<Additions>) {
    for (name, host) in names(&shared.plan).zip(&shared.plan.adders) {
        let connector = Connector::new(&name, shared, host);
        let (shared, control, all) = (shared.clone(), control.clone(), all.clone());
        sim.client(name.clone(), async move {
            let adder = Adder {
                client: connector.client()?,
                rng: StdRng::seed_from_u64(derive(shared.plan.seed, &name)),
                name,
                shared,
                all,
            };
            adder.work(&control).await;
            Ok(())
        });
    }
}

struct Adder {
    name: String,
    client: Client,
    rng: StdRng,
    shared: Rc<Shared>,
    all: Rc<Additions>,
}

impl Adder {
    async fn work(mut self, control: &Control) {
        control.reached(Phase::Chaos).await;
        while control.phase.get() < Phase::Finish {
            let is_calm = control.phase.get() >= Phase::Calm;
            if self.rng.random_bool(0.15) {
                self.read().await;
            } else if self.change().await && is_calm {
                control.got_on(&self.name, self.shared.time.elapsed());
            }
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=self.shared.plan.think)).await;
        }
        control.working.set(control.working.get() - 1);
    }

    /// Returns whether the change has committed.
    async fn change(&mut self) -> bool {
        let index = self.all.sent.borrow().len();
        // Later operands are mostly more extreme, so that minimum and maximum keep changing.
        let far = i64::try_from(index).unwrap_or_default() + self.rng.random_range(1..10);
        let add = (Add, self.rng.random_range(1..10));
        let changes = match self.rng.random_range(0..9) {
            0 => vec![(Min, -far)],
            1 => vec![(Max, far)],
            2 => vec![add, (Min, -far)],
            3 => vec![add, (Max, far)],
            4 => vec![add, (Min, -far), (Max, far)],
            _ => vec![add],
        };
        let sent = changes.iter().map(|&(operation, operand)| Sent {
            operation,
            operand,
            is_committed: None,
        });
        self.all.sent.borrow_mut().extend(sent);
        let is_committed = match self.send(&changes).await {
            Ok(()) => Some(true),
            Err(error) if error.is_definite() => Some(false),
            Err(error) => self.outcome(&error).await,
        };
        for sent in self
            .all
            .sent
            .borrow_mut()
            .iter_mut()
            .skip(index)
            .take(changes.len())
        {
            sent.is_committed = is_committed;
        }
        is_committed == Some(true)
    }

    async fn send(&mut self, changes: &[(AtomicOperation, i64)]) -> Result<(), Error> {
        if let [(Add, operand)] = *changes
            && self.rng.random_bool(0.4)
        {
            return self.add_in_transaction(operand).await;
        }
        let execute = changes.iter().fold(
            Execute::default(),
            |execute, &(operation, operand)| match operation {
                Add => execute.add(key(Add), operand),
                Min => execute.min(key(Min), operand),
                Max => execute.max(key(Max), operand),
            },
        );
        self.client.execute(&execute).await.map(drop)
    }

    async fn add_in_transaction(&mut self, operand: i64) -> Result<(), Error> {
        let txn = self.client.begin(TxnOptions::default()).await?;
        if self.rng.random() {
            txn.add(key(Add), operand).await?;
        } else {
            let value = match self.rng.random() {
                true => txn.get_for_update(key(Add)).await?,
                false => txn.get(key(Add)).await?,
            };
            let sum: Option<i64> = value.and_then(|value| text(value).parse().ok());
            txn.put(key(Add), (sum.unwrap_or_default() + operand).to_string())
                .await?;
        }
        txn.commit().await.map(drop)
    }

    /// Asks until the cluster answers. `None` if it has forgotten the outcome.
    async fn outcome(&self, error: &Error) -> Option<bool> {
        let token = error.token()?;
        loop {
            match self.client.outcome(token).await {
                Ok(Fate::Committed(_)) => return Some(true),
                Ok(Fate::Aborted) => return Some(false),
                Ok(Fate::Forgotten) => return None,
                Err(error) => tracing::debug!(%error, "outcome not known yet"),
            }
        }
    }

    async fn read(&mut self) {
        let operation = OPERATIONS[self.rng.random_range(0..OPERATIONS.len())];
        let known = match self.shared.plan.clocks_beyond_bound {
            true => 0,
            false => self.all.acknowledged(operation),
        };
        if let Ok(value) = self.client.get(key(operation)).await {
            self.all.judge(&self.name, operation, known, value.map(text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_lies_between_what_is_known_and_what_is_possible() {
        let all = Additions::default();
        for (operand, is_committed) in [(3, Some(true)), (5, None), (9, Some(false))] {
            let sent = [(Add, operand), (Min, -operand)].map(|(operation, operand)| Sent {
                operation,
                operand,
                is_committed,
            });
            all.sent.borrow_mut().extend(sent);
        }
        let is_right = |operation, value: &str| {
            all.judge("", operation, all.acknowledged(operation), Some(value.to_owned()));
            all.violations.take().is_empty()
        };
        let sums = ["2", "3", "8", "9", "x"].map(|value| is_right(Add, value));
        assert_eq!(sums, [false, true, true, false, false]);
        let minima = ["0", "-3", "-5", "-9"].map(|value| is_right(Min, value));
        assert_eq!(minima, [false, true, true, false]);
    }
}
