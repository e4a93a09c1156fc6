//! A private Galera cluster of MariaDB servers.

use crate::mysql::MysqlServer;
use crate::process::{free_port, wait_until};
use crate::tool::Tool;

const PROVIDER: &str = "/usr/lib/galera/libgalera_smm.so";

/// The nodes of a cluster, which are killed on drop. Each of them accepts writes.
pub struct GaleraCluster {
    nodes: Vec<MysqlServer>,
}

impl GaleraCluster {
    /// Starts `size` nodes, and waits until all of them have joined the cluster.
    pub fn start(size: usize) -> GaleraCluster {
        Tool::Galera.require();
        let peers: Vec<String> = (0..size)
            .map(|_| format!("127.0.0.1:{}", free_port()))
            .collect();

        let nodes: Vec<MysqlServer> = (0..size).map(|index| start_node(index, &peers)).collect();
        for node in &nodes {
            wait_until_synced(node);
        }
        GaleraCluster { nodes }
    }

    /// Returns one of the nodes.
    pub fn node(&self, index: usize) -> &MysqlServer {
        &self.nodes[index]
    }

    /// Kills a node, restarts it with its data, and waits until it has caught up.
    ///
    /// # Panics
    /// For node 0, which would found a second cluster.
    pub fn restart(&mut self, index: usize) {
        assert!(index > 0, "the first node cannot rejoin its cluster");
        self.nodes[index].restart();
        wait_until_synced(&self.nodes[index]);
    }
}

fn start_node(index: usize, peers: &[String]) -> MysqlServer {
    // An empty list founds the cluster.
    let members = if index == 0 {
        String::new()
    } else {
        peers.join(",")
    };
    let own = &peers[index];
    let provider_options = format!(
        "gmcast.listen_addr=tcp://{own};ist.recv_addr=127.0.0.1:{};gcache.size=32M",
        free_port()
    );

    // A node that joins gets its data from an rsync daemon, which would not run as root.
    MysqlServer::start_unprivileged(&[
        "--binlog-format=ROW",
        "--innodb-autoinc-lock-mode=2",
        "--wsrep-on=ON",
        &format!("--wsrep-provider={PROVIDER}"),
        &format!("--wsrep-cluster-address=gcomm://{members}"),
        &format!("--wsrep-node-name=node{index}"),
        &format!("--wsrep-node-address={own}"),
        &format!("--wsrep-provider-options={provider_options}"),
        &format!("--wsrep-sst-receive-address=127.0.0.1:{}", free_port()),
    ])
}

fn wait_until_synced(node: &MysqlServer) {
    wait_until("server did not start: Galera node", || {
        let state = node.try_query("SHOW STATUS LIKE 'wsrep_local_state_comment'");
        state.is_ok_and(|rows| rows.concat().ends_with("Synced"))
    });
}
