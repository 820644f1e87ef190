//! The regions in which the shell can read and write, and the one that it uses.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_client::{Builder, Client, KvError};

use crate::args::Global;
use crate::failure::Failure;
use crate::login::Credentials;

/// How long `region NAME` waits for the region to answer. The shell uses it even if it does not.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The regions that the shell can use.
#[derive(Default)]
pub struct Regions {
    /// One client for each region. With an embedded cluster all exist from the start; with any
    /// other cluster they are created when they are needed.
    clients: BTreeMap<String, Client>,
    /// Whether `clients` has all regions. Otherwise the shell asks the cluster for its regions.
    is_complete: bool,
    /// The region that the user chose.
    chosen: Option<String>,
    /// Addresses to use while the routers of the chosen region do not answer.
    fallback: Vec<String>,
    /// How long a call may take.
    deadline: Duration,
    credentials: Credentials,
}

impl Regions {
    /// The regions of an embedded cluster with their clients. The shell starts in `first`.
    pub fn embedded(clients: BTreeMap<String, Client>, first: &str) -> Self {
        Self {
            clients,
            is_complete: true,
            chosen: Some(first.to_owned()),
            ..Self::default()
        }
    }

    /// The regions of a cluster that was reached with these options.
    pub fn remote(global: &Global, credentials: Credentials) -> Self {
        Self {
            fallback: [&global.endpoint[..], &global.far_endpoint[..]].concat(),
            deadline: global.timeout,
            credentials,
            ..Self::default()
        }
    }

    /// Whether the cluster runs in this process, and so ends with the shell.
    pub(super) fn is_embedded(&self) -> bool {
        self.is_complete
    }

    /// The region as the prompt shows it. `serving` is the region that answers.
    pub(super) fn describe(&self, serving: Option<String>) -> String {
        match (&self.chosen, serving) {
            (None, Some(serving)) => serving,
            (Some(chosen), Some(serving)) if *chosen == serving => serving,
            (Some(chosen), Some(serving)) => format!("{chosen} via {serving}"),
            (Some(chosen), None) => format!("{chosen} (not connected)"),
            (None, None) => "(not connected)".to_owned(),
        }
    }

    /// The names of all regions, one row each.
    pub(super) async fn names(&self, client: &Client) -> Result<Vec<Vec<String>>, Failure> {
        if self.is_complete {
            return Ok(self.clients.keys().map(|name| vec![name.clone()]).collect());
        }
        let routers = routers(client).await?;
        Ok(routers.into_keys().map(|name| vec![name]).collect())
    }

    /// Chooses a region and returns its client.
    pub(super) async fn choose(&mut self, region: &str, client: &Client) -> Result<Client, Failure> {
        let client = match self.clients.get(region) {
            Some(client) => client.clone(),
            None if self.is_complete => return Err(unknown(region, self.clients.keys())),
            None => {
                let found = self.connect(region, client).await?;
                self.clients.insert(region.to_owned(), found.clone());
                found
            }
        };
        // The prompt shows the region that serves, which the client knows once it is connected. The
        // user may want this region even if it does not answer yet.
        let _ = tokio::time::timeout(CONNECT_TIMEOUT, client.get("\0")).await;
        self.chosen = Some(region.to_owned());
        Ok(client)
    }

    /// A client in each region.
    pub(super) async fn clients(&mut self, client: &Client) -> Result<BTreeMap<String, Client>, Failure> {
        if !self.is_complete {
            for region in routers(client).await?.into_keys() {
                if !self.clients.contains_key(&region) {
                    let found = self.connect(&region, client).await?;
                    self.clients.insert(region, found);
                }
            }
        }
        Ok(self.clients.clone())
    }

    async fn connect(&self, region: &str, client: &Client) -> Result<Client, Failure> {
        let routers = routers(client).await?;
        let near = routers
            .get(region)
            .ok_or_else(|| unknown(region, routers.keys()))?;
        let builder = self.credentials.apply(Client::builder()).deadline(self.deadline);
        let builder = near.iter().fold(builder, Builder::endpoint);
        let far = self.fallback.iter().filter(|address| !near.contains(address));
        Ok(far.fold(builder, Builder::far_endpoint).connect_lazy()?)
    }
}

/// The addresses of the routers by region, from the status of the cluster.
async fn routers(client: &Client) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let status = client.cluster_status().await?;
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in status.nodes {
        if node.services.iter().any(|service| service.role == "router") {
            found.entry(node.region).or_default().push(node.address);
        }
    }
    if found.is_empty() {
        return Err(KvError::unavailable("the cluster reports no router").into());
    }
    Ok(found)
}

fn unknown<'a>(region: &str, known: impl Iterator<Item = &'a String>) -> Failure {
    let known: Vec<&str> = known.map(String::as_str).collect();
    Failure::failed(format!(
        "no router in region {region:?}; regions with routers: {}",
        known.join(", ")
    ))
}
