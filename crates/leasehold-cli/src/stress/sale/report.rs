//! The result of a sale, in the stable format of `bench --verify --json`.

use super::shop::DoubleSale;
use crate::args::options::Protocol;
use crate::stress::stats::Percentiles;
use serde::Serialize;
use std::fmt;

/// The result of one sale.
#[derive(Clone, Debug, Serialize)]
pub struct SaleReport {
    /// The lock protocol and the token check.
    #[serde(flatten)]
    pub mode: SaleMode,
    /// The number of sales.
    pub sold: u64,
    /// The number of sales of an item that was already sold.
    pub oversold: u64,
    /// The first such item.
    pub first_oversold: Option<DoubleSale>,
    /// How often a hold started while another holder still believed that it held the lock.
    pub overlaps: u64,
    /// How often a token was not greater than all earlier ones; `None` if there are no tokens.
    pub tokens_out_of_order: Option<u64>,
    /// How often a stale token was rejected; `None` if tokens are not checked.
    pub fenced: Option<u64>,
    /// How many processes were killed.
    pub killed: u32,
    /// How many processes were paused and resumed.
    pub paused: u32,
    /// True if no buyer made progress.
    pub stuck: bool,
    /// The time from the opening of the shop to the end of the sale.
    pub elapsed_ms: u64,
    /// Sales per second.
    pub sales_per_s: f64,
    /// The time from the request for the lock to its grant.
    pub wait_us: Percentiles,
    /// True if exactly the stock was sold, no holds overlapped, and all tokens increased.
    pub ok: bool,
}

/// The lock protocol and the token check of a sale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SaleMode {
    /// The lock protocol.
    pub protocol: Protocol,
    /// True if the shop checks fencing tokens.
    pub token_check: bool,
}

impl fmt::Display for SaleMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let check = match (self.protocol, self.token_check) {
            (Protocol::Leasehold, true) => ", tokens checked",
            (Protocol::Leasehold, false) => ", tokens not checked",
            _ => "",
        };
        write!(f, "{}{check}", self.protocol.name())
    }
}
