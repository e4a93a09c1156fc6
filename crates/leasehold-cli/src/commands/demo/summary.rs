//! The demo's text: what will happen, the table of results, and two sentences about them.

use super::{LOCK, LOCK_AND_FENCE, NO_LOCK, Round};
use crate::output::view::table;
use crate::stress::sale::{SalePlan, SaleReport};

/// Describes the sale before it starts.
pub fn introduction(plan: &SalePlan<'_>) -> String {
    format!(
        "A flash sale: {} buyers in {} processes compete for {}. Each buyer reads\n\
         the count, sells one item, and writes the new count. Just before that write,\n\
         one process is killed, and another is paused until its lock has expired.\n\
         A fence is a check that rejects the writes of a lock's earlier holders.\n\n",
        plan.processes * plan.buyers,
        plan.processes,
        items(plan.stock)
    )
}

/// The results of the three sales.
#[derive(Debug)]
pub struct Results {
    pub stock: u64,
    pub no_lock: SaleReport,
    pub lock: SaleReport,
    pub lock_and_fence: SaleReport,
}

impl Results {
    /// Formats the table and the two sentences.
    pub fn to_text(&self) -> String {
        let row = |round: Round, report: &SaleReport| {
            [
                round.title.to_owned(),
                self.stock.to_string(),
                report.sold.to_string(),
                report.oversold.to_string(),
                report.fenced.map_or("-".into(), |count| count.to_string()),
            ]
        };
        let rows = [
            ["", "STOCK", "SOLD", "OVERSOLD", "REJECTED BY THE FENCE"].map(String::from),
            row(NO_LOCK, &self.no_lock),
            row(LOCK, &self.lock),
            row(LOCK_AND_FENCE, &self.lock_and_fence),
        ];

        format!(
            "\n{}\n{}\n{}\n",
            table(&rows),
            self.explain_lock(),
            self.explain_fence()
        )
    }

    fn explain_lock(&self) -> String {
        let report = &self.lock;
        if report.stuck || report.overlaps > 0 {
            return format!(
                "With the lock alone, {}.",
                describe_failure(report, self.stock)
            );
        }

        let without_lock = items(self.no_lock.oversold);
        if report.oversold == 0 {
            return format!(
                "Without a lock, buyers oversold {without_lock}; with one, they took turns,\n\
                 and this time the paused buyer did no harm."
            );
        }

        format!(
            "Without a lock, buyers oversold {without_lock}; with one, they took turns, but\n\
             the paused buyer wrote back an outdated count, and so oversold {}.",
            items(report.oversold)
        )
    }

    fn explain_fence(&self) -> String {
        let report = &self.lock_and_fence;
        if !report.ok {
            return format!("With the fence, {}.", describe_failure(report, self.stock));
        }

        let sold = items(report.sold);
        if report.fenced == Some(0) {
            return format!("The fence had nothing to reject, and the shop sold exactly {sold}.");
        }
        format!("The fence rejected the paused buyer, so the shop sold exactly {sold}.")
    }
}

/// Says what went wrong in a sale with a lock.
pub fn describe_failure(report: &SaleReport, stock: u64) -> String {
    if report.stuck {
        return format!("the sale stalled after {} of {}", report.sold, items(stock));
    }

    match &report.first_oversold {
        Some(sale) => format!("the lock failed, and the shop sold {sale}"),
        None => "the store let holds overlap or repeated a token; run `leasehold doctor`".into(),
    }
}

fn items(count: u64) -> String {
    if count == 1 {
        return "1 item".into();
    }
    format!("{count} items")
}
