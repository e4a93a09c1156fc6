//! The reports of the benchmark, as text and as JSON.

use crate::output::view::table;
use crate::stress::sale::SaleReport;
use crate::stress::stats::{Percentiles, format_duration};
use leasehold::internal::text;
use serde::Serialize;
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

impl VerifyReport {
    /// Formats the results as human-readable text.
    pub fn to_text(&self) -> String {
        let ttl = text::format_duration(Duration::from_millis(self.ttl_ms));
        let mut second_run = self
            .runs
            .get(1)
            .into_iter()
            .flat_map(|run| sale_rows(run, self.stock));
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
        let rows: Vec<_> = sale_rows(&self.runs[0], self.stock)
            .into_iter()
            .map(row)
            .collect();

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

fn sale_rows(run: &SaleReport, stock: u64) -> Vec<(&'static str, String)> {
    let count = |count: Option<u64>| count.map_or("-".into(), |count| count.to_string());
    vec![
        ("", run.mode.to_string()),
        ("sold", format!("{} of {stock}", run.sold)),
        ("oversold", run.oversold.to_string()),
        ("overlaps", run.overlaps.to_string()),
        ("tokens out of order", count(run.tokens_out_of_order)),
        ("fenced", count(run.fenced)),
        ("holders killed", run.killed.to_string()),
        ("holders paused", run.paused.to_string()),
        ("sales per second", format!("{:.1}", run.sales_per_s)),
        ("wait p50", format_duration(run.wait_us.p50)),
        ("wait p99", format_duration(run.wait_us.p99)),
        ("", verdict(run)),
    ]
}

fn verdict(run: &SaleReport) -> String {
    match &run.first_oversold {
        Some(sale) => format!("OVERSOLD: {sale}"),
        None if run.stuck => "STUCK: nobody got the lock any more".into(),
        None if run.ok => "sold exactly the stock".into(),
        None => "VIOLATED".into(),
    }
}
