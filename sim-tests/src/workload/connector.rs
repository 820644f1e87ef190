//! Creates clients of the cluster.

use std::cell::Cell;
use std::error::Error;
use std::rc::Rc;

use meridian_client::Client;

use crate::cluster::Shared;
use crate::cluster::wire::SimDialer;
use crate::plan::ClientHost;
use crate::seams::derive;

/// Creates instances of the client library with the same endpoints. Each connects when it is first
/// used, and shares nothing with the others.
pub trait Connect {
    /// Creates another instance.
    fn client(&self) -> Result<Client, Box<dyn Error>>;
}

/// Creates clients on the simulated network.
pub struct Connector {
    name: String,
    shared: Rc<Shared>,
    dialer: SimDialer,
    host: ClientHost,
    /// How many it has created. Each draws other transaction ids.
    made: Cell<u64>,
    /// Whether they may change the keys of SQL.
    changes_tables: bool,
}

impl Connector {
    /// Not connected yet.
    pub fn new(name: &str, shared: &Rc<Shared>, host: &ClientHost) -> Self {
        Self {
            name: name.to_owned(),
            dialer: shared.dialer(name),
            shared: shared.clone(),
            host: host.clone(),
            made: Cell::default(),
            changes_tables: false,
        }
    }

    /// For clients that change the keys of SQL.
    pub fn for_sql(self) -> Self {
        Self {
            changes_tables: true,
            ..self
        }
    }
}

impl Connect for Connector {
    fn client(&self) -> Result<Client, Box<dyn Error>> {
        self.made.set(self.made.get() + 1);
        let purpose = format!("client {} {}", self.name, self.made.get());
        let mut builder = Client::builder()
            .seed(derive(self.shared.plan.seed, &purpose))
            .sessions(self.host.sessions)
            .session_lifetime(self.host.session_lifetime)
            .deadline(self.shared.plan.deadline);
        if self.changes_tables {
            builder = builder.changes_tables();
        }
        for endpoint in &self.host.endpoints {
            let node = self.shared.plan.node_counts.node_of(endpoint);
            let channel = node.and_then(|node| self.dialer.channel(&node));
            let channel = channel.ok_or_else(|| format!("{endpoint} has no address"))?;
            builder = builder.transport(*endpoint, channel);
        }
        Ok(builder.connect_lazy()?)
    }
}
