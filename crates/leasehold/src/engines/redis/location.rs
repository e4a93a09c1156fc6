//! Describes the servers, database and prefix that have a client's locks.

use super::transport::node::Node;
use crate::engine::location::describe_server;

/// `nodes` is not empty, and all of them have the same database and prefix.
pub(super) fn describe(kind: &str, nodes: &[&Node]) -> String {
    let mut servers: Vec<String> = nodes.iter().copied().map(describe_node).collect();
    servers.sort();

    let target = &nodes[0].target;
    format!(
        "{kind} at {}, database {}, prefix {:?}",
        servers.join(", "),
        target.db,
        target.space.prefix()
    )
}

fn describe_node(node: &Node) -> String {
    let connection = node.driver_conn().ok();
    let id = connection.as_ref().and_then(|open| open.run_id());
    describe_server(&format!("{:?}", node.target.address), id)
}
