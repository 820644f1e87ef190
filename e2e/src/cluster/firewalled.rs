//! A cluster of three nodes whose links can fail.

use kv_bench::system::{Firewall, Region, Regions};

use super::growth::section;
use super::{Cluster, alone, init, new_directory};
use crate::layout::Configured;
use crate::ports::free_address;

impl Cluster {
    /// Starts `n1`, `n2` and `n3` in these regions. They have all roles, but in the region
    /// `witness` only a journal. `n2` serves the console.
    pub async fn start_firewalled(regions: [&str; 3], is_secure: bool) -> (Self, Firewall) {
        let permit = alone().await;
        let mut configured = Configured {
            text: "[cluster]\n".to_owned(),
            nodes: Vec::new(),
        };
        for (name, region) in ["n1", "n2", "n3"].into_iter().zip(regions) {
            let (text, node) = section(name, region, "127.0.0.1", region == "witness");
            configured.text += &text;
            if name == "n2" {
                configured.text += &format!("console = \"{}\"\n", free_address("127.0.0.1"));
            }
            configured.nodes.push(node);
        }
        let mut cluster = Self::configured(new_directory(), configured, Some(permit));
        cluster.is_secure = is_secure;
        init(None, &cluster.config, if is_secure { &["--secure"] } else { &[] });
        for name in cluster.nodes() {
            cluster.listening.insert(name, free_address("127.0.0.1"));
        }
        cluster.start_all();
        let mut firewall = Firewall::new(Regions::default()).expect("a firewall");
        for name in cluster.nodes() {
            firewall.set_process(&name, cluster.process_id(&name));
        }
        for ((name, behind), zone) in cluster.listening.iter().zip(Region::ALL) {
            let [address, behind] =
                [cluster.address(name), behind].map(|text| text.parse().expect("an address"));
            let listening = firewall.listen(name, zone, address, behind).await;
            listening.expect("the node's address is free");
        }
        for name in cluster.nodes() {
            cluster.wait_until_ready(&name).await;
        }
        cluster.wait_until_writable().await;
        (cluster, firewall)
    }
}
