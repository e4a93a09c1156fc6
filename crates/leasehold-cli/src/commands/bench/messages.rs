//! The messages between a process of buyers and its parent: one line of JSON each.

use super::shop::Proof;
use crate::args::Protocol;
use crate::output::exit::Code;
use serde::{Deserialize, Serialize};

/// The setup of a process: the first line to it. It goes over the socket because a URL may hold a
/// password.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuyerSetup {
    /// The store.
    pub url: String,
    /// The protocol of its buyers.
    pub protocol: Protocol,
    /// The name of the lock.
    pub name: String,
    /// The lock's TTL.
    pub ttl_ms: u64,
    /// The number of buyers.
    pub buyers: u32,
}

/// A message from a process. Instants are nanoseconds of the clock of deadlines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BuyerMessage {
    /// The process is connected to the store.
    Up,
    /// The process cannot go on.
    Failed { code: Code, message: String },
    /// A buyer holds the lock and reads the stock.
    Entered { buyer: u32, hold: BuyerHold },
    /// The buyer has waited, has checked its lock for the last time, and is about to sell.
    Ready { buyer: u32 },
    /// The buyer sells the last item of the stock that it read.
    Sell { buyer: u32, item: u64 },
    /// The buyer believed to hold until then, and releases now.
    Left { buyer: u32, until_ns: u64 },
}

/// The hold of a buyer that enters the shop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuyerHold {
    pub waited_ns: u64,
    pub entered_ns: u64,
    pub deadline_ns: u64,
    pub proof: Option<Proof>,
}

/// A message to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShopMessage {
    /// The shop is open: all processes are up.
    Open,
    /// A reply to the buyer with this number.
    To(u32, ShopReply),
}

/// The shop's reply to a buyer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShopReply {
    /// The number of items in stock.
    Stock(u64),
    /// The buyer may sell.
    Go,
    /// The sale is done.
    Sold,
    /// The token is older than one that was seen.
    TokenRefused,
}
