//! The messages between a buyer process and its parent: one line of JSON each.

use super::shop::FencingProof;
use crate::args::options::Protocol;
use crate::output::exit::Code;
use serde::{Deserialize, Serialize};

/// The first message to a process. It goes over the socket because the URL may hold a password.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BuyerSetup {
    /// The store.
    pub url: String,
    /// The lock protocol of the buyers.
    pub protocol: Protocol,
    /// The name of the lock.
    pub name: String,
    /// The label of the clients.
    pub label: String,
    /// The lock's TTL.
    pub ttl_ms: u64,
    /// How long a buyer waits between reading the stock and selling.
    pub think_delay_ms: u64,
    /// The number of buyers.
    pub buyers: u32,
}

/// A message from a process. Instants are nanoseconds on the clock that deadlines use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BuyerMessage {
    /// The process is connected to the store.
    Up,
    /// The process cannot continue.
    Failed { code: Code, message: String },
    /// A buyer holds the lock and reads the stock.
    Entered { buyer: u32, hold: BuyerHold },
    /// The buyer has waited, has checked its lock one last time, and is about to sell.
    Ready { buyer: u32 },
    /// The buyer sells the last item of the stock that it read.
    Sell { buyer: u32, item: u64 },
    /// The buyer believed that it held the lock until `until_ns`, and is about to release it.
    Left { buyer: u32, until_ns: u64 },
}

/// The hold of a buyer that enters the shop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuyerHold {
    pub waited_ns: u64,
    pub entered_ns: u64,
    pub deadline_ns: u64,
    pub proof: Option<FencingProof>,
}

/// A message to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShopMessage {
    /// The shop is open: all processes are up.
    Open,
    /// A reply to the buyer with this index.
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
    /// The item is sold.
    Sold,
    /// The shop has seen a newer token.
    TokenRefused,
}
