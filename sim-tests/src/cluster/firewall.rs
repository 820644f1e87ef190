//! Blocks connections by who has opened them, as a stateful firewall does. A partition cannot do
//! that: it takes all packets of one direction, also the replies on the other side's connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Context;

use futures::FutureExt;
use meridian_rpc::dormant::Dormant;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// What happens to blocked connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// They carry nothing until the block ends.
    Dropped,
    /// Open ones break, and new ones fail at once.
    Refused,
}

/// The blocks, by the host that connects and the one that accepts.
pub type Rules = BTreeMap<(Arc<str>, Arc<str>), Block>;

/// The rules of a run, and a token that is cancelled when they change. Clones share them.
#[derive(Clone, Default)]
pub struct Firewall(Arc<Mutex<(Rules, CancellationToken)>>);

impl Firewall {
    /// Replaces the rules.
    pub fn set(&self, rules: Rules) {
        let mut state = self.lock();
        if state.0 != rules {
            state.0 = rules;
            std::mem::take(&mut state.1).cancel();
        }
    }

    /// The filter of one connection.
    pub fn filter(&self, ends: (Arc<str>, Arc<str>)) -> Filter {
        let state = self.lock();
        Filter {
            firewall: self.clone(),
            block: state.0.get(&ends).copied(),
            changed: Dormant::new(state.1.clone().cancelled_owned()),
            ends,
        }
    }

    fn lock(&self) -> MutexGuard<'_, (Rules, CancellationToken)> {
        self.0.lock()
    }
}

/// Follows the rule for one connection.
pub struct Filter {
    firewall: Firewall,
    ends: (Arc<str>, Arc<str>),
    block: Option<Block>,
    changed: Dormant<'static>,
}

impl Filter {
    /// The present block. The task is woken when it may have changed.
    pub fn block(&mut self, cx: &mut Context<'_>) -> Option<Block> {
        while self.changed.poll_unpin(cx).is_ready() {
            *self = self.firewall.filter(self.ends.clone());
        }
        self.block
    }
}
