//! The reports of the benchmark, as text and as JSON.

use super::shop::DoubleSale;
use super::stats::{Percentiles, format_duration};
use crate::args::Protocol;
use crate::output::view::table;
use leasehold::diagnose::text;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// The results of a measurement, in the stable format of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct MeasureReport {
    /// The store, without its password.
    pub store: String,
    /// The number of tasks.
    pub tasks: u32,
    /// The number of clients that the tasks shared.
    pub clients: u32,
    /// The locks' TTL.
    pub ttl_ms: u64,
    /// Each task has its own lock.
    pub uncontended: Uncontended,
    /// All tasks share one lock.
    pub contended: Contended,
    /// Two clients hand one lock off to each other.
    pub hand_off: HandOff,
    /// How often two holders believed that they held the lock at the same time.
    pub overlaps: u64,
    /// How often a token was not greater than all earlier ones.
    pub tokens_out_of_order: u64,
    /// How many leases ended without a release, because the store or this host was too slow.
    pub lost: u64,
}

/// The results with a lock for each task.
#[derive(Clone, Debug, Serialize)]
pub struct Uncontended {
    pub cycles: u64,
    pub cycles_per_s: f64,
    pub acquire_us: Percentiles,
    pub release_us: Percentiles,
}

/// The results with one lock for all tasks.
#[derive(Clone, Debug, Serialize)]
pub struct Contended {
    pub hand_offs: u64,
    pub hand_offs_per_s: f64,
    pub wait_us: Percentiles,
    pub jain: f64,
}

/// The results of two clients that hand one lock off to each other.
#[derive(Clone, Debug, Serialize)]
pub struct HandOff {
    pub count: u64,
    pub latency_us: Percentiles,
}

impl MeasureReport {
    /// Returns true if there was no safety violation.
    pub fn is_ok(&self) -> bool {
        self.overlaps == 0 && self.tokens_out_of_order == 0
    }

    /// Formats the results as human-readable text.
    pub fn to_text(&self) -> String {
        let row = |label: &str, p: &Percentiles| {
            let cells = [p.p50, p.p90, p.p99, p.p99_9, p.max].map(format_duration);
            let [p50, p90, p99, p99_9, max] = cells;
            [label.into(), p50, p90, p99, p99_9, max]
        };
        let latencies = table(&[
            ["", "P50", "P90", "P99", "P99.9", "MAX"].map(String::from),
            row("acquire", &self.uncontended.acquire_us),
            row("release", &self.uncontended.release_us),
            row("wait in line", &self.contended.wait_us),
            row("hand-off", &self.hand_off.latency_us),
        ]);

        let verdict = match (self.is_ok(), self.lost) {
            (false, _) => format!(
                "VIOLATED: {} overlaps, {} tokens out of order",
                self.overlaps, self.tokens_out_of_order
            ),
            (true, 0) => "no two held at once, every token increased".into(),
            (true, lost) => format!(
                "no two held at once, every token increased; {lost} leases were lost because the store or this host was too slow"
            ),
        };

        format!(
            "{}, {} tasks, {} clients, ttl {}\n\n\
             a lock for each task   {:.0} cycles/s\n\
             one lock for all       {:.0} hand-offs/s, fairness {:.3}\n\n\
             {latencies}\n{verdict}\n",
            self.store,
            self.tasks,
            self.clients,
            text::format_duration(Duration::from_millis(self.ttl_ms)),
            self.uncontended.cycles_per_s,
            self.contended.hand_offs_per_s,
            self.contended.jain,
        )
    }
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

/// The results of a verification, in the stable format of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct VerifyReport {
    pub store: String,
    pub processes: u32,
    pub buyers: u32,
    pub stock: u64,
    pub ttl_ms: u64,
    pub runs: Vec<SaleReport>,
    /// True if the first run was correct.
    pub ok: bool,
}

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

impl SaleReport {
    fn verdict(&self) -> String {
        match &self.first_oversold {
            Some(DoubleSale {
                item,
                buyers: [first, second],
            }) => {
                format!("OVERSOLD: item {item} to {first} and {second}")
            }
            None if self.stuck => "STUCK: nobody got the lock any more".into(),
            None if self.ok => "sold exactly the stock".into(),
            None => "VIOLATED".into(),
        }
    }

    fn rows(&self, stock: u64) -> Vec<(&'static str, String)> {
        let count = |count: Option<u64>| count.map_or("-".into(), |count| count.to_string());
        vec![
            ("", self.mode.to_string()),
            ("sold", format!("{} of {stock}", self.sold)),
            ("oversold", self.oversold.to_string()),
            ("overlaps", self.overlaps.to_string()),
            ("tokens out of order", count(self.tokens_out_of_order)),
            ("fenced", count(self.fenced)),
            ("holders killed", self.killed.to_string()),
            ("holders paused", self.paused.to_string()),
            ("sales per second", format!("{:.1}", self.sales_per_s)),
            ("wait p50", format_duration(self.wait_us.p50)),
            ("wait p99", format_duration(self.wait_us.p99)),
            ("", self.verdict()),
        ]
    }
}

impl VerifyReport {
    /// Formats the results as human-readable text.
    pub fn to_text(&self) -> String {
        let ttl = text::format_duration(Duration::from_millis(self.ttl_ms));
        let mut second_run = self
            .runs
            .get(1)
            .into_iter()
            .flat_map(|run| run.rows(self.stock));
        let row = |(label, first): (&str, String)| {
            [
                label.into(),
                first,
                second_run
                    .next()
                    .map(|(_, second)| second)
                    .unwrap_or_default(),
            ]
        };
        let rows: Vec<_> = self.runs[0].rows(self.stock).into_iter().map(row).collect();

        let note = match self.runs.get(1) {
            Some(run) if run.oversold > 0 => {
                "\nWithout the token check, a holder that was paused between its last check of the lock and its sale\n\
                sold an item that was already sold. No lock can prevent that: only checking the fencing token can.\n"
            }
            _ => "",
        };

        let VerifyReport {
            store,
            processes,
            buyers,
            ..
        } = self;
        format!(
            "{store}, {processes} processes of {buyers} buyers, ttl {ttl}\n\n{}{note}",
            table(&rows)
        )
    }
}
