//! The differences between servers that decide how a request is sent.

use leasehold_wire::Reply;

/// What the handshake has found out. The default is safe on every server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServerFeatures {
    /// True if the commands of a pipeline run in order, even if their keys differ.
    pub(crate) keeps_order: bool,
    /// True if requests for different locks may be combined.
    pub(crate) may_batch: bool,
    /// True if messages for this client arrive on this connection, in order with its replies.
    pub(crate) is_subscribed: bool,
    pub(crate) delete_command: Option<DeleteIfEqual>,
}

/// The server's command that deletes a key only if it has a certain value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeleteIfEqual {
    /// `DELIFEQ key value`: Valkey 9.
    DelIfEq,
    /// `DELEX key IFEQ value`: Redis 8.4.
    DelEx,
}

impl DeleteIfEqual {
    pub(super) const QUERY: [&str; 4] = ["COMMAND", "INFO", "DELIFEQ", "DELEX"];

    /// Reads the reply to [`DeleteIfEqual::QUERY`].
    pub(super) fn from_reply(reply: Reply) -> Option<DeleteIfEqual> {
        let Reply::List(infos) = reply else {
            return None;
        };

        match infos[..] {
            [Reply::List(_), ..] => Some(DeleteIfEqual::DelIfEq),
            [_, Reply::List(_)] => Some(DeleteIfEqual::DelEx),
            _ => None,
        }
    }
}

/// An implementation of the Redis protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Product {
    /// Redis, or a server that is not known to differ from it.
    Redis,
    /// Runs the commands of a pipeline in parallel, so it could draw a token before the `SET`.
    Dragonfly,
    /// Breaks a subscribed connection if a script on that connection publishes to it. This is
    /// inferred from its source.
    Garnet,
}

impl Product {
    /// Both products add a field with their own version to `HELLO` and to `INFO`. So the detection
    /// needs no permission for `INFO`.
    pub(crate) fn detect(has_field: impl Fn(&str) -> bool) -> Product {
        if has_field("dragonfly_version") {
            Product::Dragonfly
        } else if has_field("garnet_version") {
            Product::Garnet
        } else {
            Product::Redis
        }
    }
}
