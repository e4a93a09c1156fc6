//! Checks the holds of one run, and reduces them to its figures.

use super::plan::{Case, LockKind};
use crate::check::Record;
use crate::stats::jain_index;
use crate::{Error, check};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// One hold, as a worker reports it.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Hold {
    requested: u64,
    granted: u64,
    released: u64,
    #[serde(default)]
    token: u64,
}

/// The figures of one run. Rates are per second, and times in nanoseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    pub holds: f64,
    /// The longest wait. One that outlasts the run counts until its end.
    pub longest_wait: f64,
    /// Jain's fairness index.
    pub fairness: f64,
    /// On one lock: the grants to another caller than the previous holder.
    pub hand_offs: f64,
    /// On one lock: the mean time between two holds.
    pub idle: f64,
    /// On a pool: the share of the time for which its members are held.
    #[serde(default)]
    pub busy: f64,
}

impl Sample {
    /// Fails if a lock has too many holders, or a mutex's tokens do not increase.
    pub fn from_holds(callers: &[Vec<Hold>], case: &Case) -> Result<Sample, Error> {
        let by_caller: Vec<Vec<Record>> = (0..)
            .zip(callers)
            .map(|(task, holds)| to_records(task, holds))
            .collect();
        let mut all = by_caller.concat();
        all.sort_by_key(|record| (record.start, record.end));

        let locks = if case.one_lock {
            std::slice::from_ref(&all)
        } else {
            &by_caller
        };
        if let Some(violation) = locks
            .iter()
            .find_map(|holds| find_violation(holds, case.kind))
        {
            return Err(format!("VIOLATION: {violation}").into());
        }

        let start = all.iter().map(|record| record.queued).min().unwrap_or(0);
        let length = u64::try_from(case.duration.as_nanos())?;
        let end = start + length;
        let waits = all
            .iter()
            .map(|record| record.start.min(end).saturating_sub(record.queued));
        let longest_wait = waits.max().unwrap_or(0);

        // The callers are still arriving during the first fifth.
        let window = start + length / 5..end;
        let busy = busy_share(&all, &window, case.kind);
        all.retain(|record| window.contains(&record.start));
        let window_ns = (window.end - window.start) as f64;
        let held: u64 = all
            .iter()
            .map(|record| record.end.min(end) - record.start)
            .sum();
        let hand_offs = all.windows(2).filter(|pair| pair[0].task != pair[1].task);
        let mut shares = vec![0; callers.len()];
        for record in &all {
            shares[record.task as usize] += 1;
        }

        Ok(Sample {
            holds: all.len() as f64 * 1e9 / window_ns,
            longest_wait: longest_wait as f64,
            fairness: jain_index(&shares),
            hand_offs: hand_offs.count() as f64 * 1e9 / window_ns,
            idle: (window_ns - held as f64) / all.len().max(1) as f64,
            busy,
        })
    }
}

fn busy_share(holds: &[Record], window: &Range<u64>, kind: LockKind) -> f64 {
    let LockKind::Pool(members) = kind else {
        return 0.0;
    };

    let clamp = |instant: u64| instant.clamp(window.start, window.end);
    let held: u64 = holds
        .iter()
        .map(|hold| clamp(hold.end) - clamp(hold.start))
        .sum();
    held as f64 / (window.end - window.start) as f64 / members as f64
}

fn find_violation(holds: &[Record], kind: LockKind) -> Option<String> {
    match kind {
        LockKind::Mutex => check::find_violations(holds)
            .first()
            .map(ToString::to_string),
        LockKind::Readers => None,
        LockKind::Permits(permits) | LockKind::Pool(permits) => {
            let holders_at = |at| {
                holds
                    .iter()
                    .filter(|hold| (hold.start..hold.end).contains(&at))
                    .count()
            };
            let most = holds.iter().map(|hold| holders_at(hold.start)).max()?;
            (most > permits).then(|| format!("{most} holders shared {permits} permits"))
        }
    }
}

fn to_records(task: u64, holds: &[Hold]) -> Vec<Record> {
    let to_record = |hold: &Hold| Record {
        task,
        queued: hold.requested,
        start: hold.granted,
        end: hold.released,
        token: hold.token,
    };
    holds.iter().map(to_record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn sample(response: &str, mut case: Case) -> Result<Sample, Error> {
        case.duration = Duration::from_nanos(1_000);
        Sample::from_holds(&serde_json::from_str::<Vec<Vec<Hold>>>(response)?, &case)
    }

    #[test]
    fn overlap_fails_only_on_a_shared_lock() {
        let response = "[[[0, 10, 30]], [[0, 20, 40]]]";

        let error = sample(response, Case::one_lock(2, 1)).unwrap_err();

        assert!(error.to_string().contains("overlapped"));
        assert!(sample(response, Case::own_locks(2)).is_ok());
    }

    #[test]
    fn more_holders_than_permits_fail() {
        let response = "[[[0, 10, 30]], [[0, 20, 40]], [[0, 25, 50]]]";
        let with_permits = |permits| Case {
            kind: LockKind::Permits(permits),
            ..Case::one_lock(3, 1)
        };

        assert!(sample(response, with_permits(2)).is_err());
        assert!(sample(response, with_permits(3)).is_ok());
    }

    #[test]
    fn members_are_busy_only_within_the_window() {
        let response = "[[[0, 0, 600]], [[0, 200, 1500]]]";
        let case = Case {
            kind: LockKind::Pool(2),
            ..Case::one_lock(2, 1)
        };

        assert_eq!([sample(response, case).unwrap().busy], [0.75]);
    }

    #[test]
    fn falling_token_fails() {
        let error = sample("[[[0, 1, 2, 8]], [[0, 3, 4, 7]]]", Case::one_lock(2, 1)).unwrap_err();

        assert!(error.to_string().contains("token 7 was granted after 8"));
    }

    #[test]
    fn rates_leave_out_the_start_and_the_stragglers() {
        let response = "[[[0, 10, 110], [110, 600, 700]], [[0, 200, 300], [300, 1000, 1100]]]";

        let sample = sample(response, Case::one_lock(2, 1)).unwrap();

        assert_eq!(
            [sample.holds, sample.hand_offs, sample.idle],
            [2.5e6, 1.25e6, 300.0]
        );
    }

    #[test]
    fn starved_caller_waits_until_the_end_of_the_run() {
        let sample = sample(
            "[[[0, 300, 400]], [[50, 5000, 5100]]]",
            Case::one_lock(2, 1),
        )
        .unwrap();

        assert_eq!([sample.longest_wait, sample.fairness], [950.0, 0.5]);
    }
}
