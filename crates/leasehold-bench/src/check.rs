//! The safety check of every run: holds of one lock must not overlap, and tokens must increase.

/// One hold. Instants are nanoseconds of the host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The index of the task in its process.
    pub task: u64,
    /// Before the request.
    pub queued: u64,
    /// After the grant.
    pub start: u64,
    /// Before the release.
    pub end: u64,
    /// The fencing token, or 0 if there is none.
    pub token: u64,
}

/// Checks the holds of one lock by all processes. `holds` must be sorted by start time.
pub fn find_violations(holds: &[Record]) -> Vec<String> {
    let mut violations = Vec::new();
    let mut held_until = 0;
    for hold in holds {
        if hold.start < held_until {
            let overlap_us = (held_until - hold.start).div_ceil(1_000);
            violations.push(format!("two holds overlapped for at least {overlap_us} µs"));
        }
        held_until = held_until.max(hold.end);
    }
    for pair in holds.windows(2) {
        // Contenders without tokens report 0 for every hold.
        let previous = pair[0].token;
        let next = pair[1].token;
        if (previous, next) != (0, 0) && previous >= next {
            violations.push(format!("token {next} was granted after {previous}"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Mutex};

    fn hold(start: u64, end: u64, token: u64) -> Record {
        Record {
            task: 0,
            queued: 0,
            start,
            end,
            token,
        }
    }

    #[test]
    fn sequential_holds_with_increasing_tokens_pass() {
        assert!(find_violations(&[hold(1, 2, 1), hold(2, 3, 2), hold(5, 5, 9)]).is_empty());
        assert!(find_violations(&[hold(1, 2, 0), hold(2, 3, 0)]).is_empty());
    }

    #[test]
    fn overlap_with_any_earlier_hold_is_detected() {
        assert_eq!(find_violations(&[hold(1, 3, 1), hold(2, 4, 2)]).len(), 1);
        assert_eq!(
            find_violations(&[hold(1, 9, 1), hold(2, 3, 2), hold(8, 9, 3)]).len(),
            2
        );
    }

    #[test]
    fn non_increasing_token_is_detected() {
        assert_eq!(find_violations(&[hold(1, 2, 7), hold(3, 4, 7)]).len(), 1);
        assert_eq!(find_violations(&[hold(1, 2, 7), hold(3, 4, 0)]).len(), 1);
        assert_eq!(find_violations(&[hold(1, 2, 7), hold(3, 4, 6)]).len(), 1);
    }

    #[test]
    fn only_threads_without_lock_are_reported() {
        let run_threads = |use_lock: bool| {
            let lock = Arc::new(Mutex::new(()));
            let tokens = Arc::new(AtomicU64::new(1));
            let work = move || {
                let mut holds = Vec::new();
                for _ in 0..20 {
                    let guard = use_lock.then(|| lock.lock().unwrap());
                    let token = tokens.fetch_add(1, Ordering::SeqCst);
                    let start = crate::clock::now();
                    std::thread::sleep(std::time::Duration::from_millis(1));
                    holds.push(hold(start, crate::clock::now(), token));
                    drop(guard);
                }
                holds
            };
            let threads: Vec<_> = (0..3).map(|_| std::thread::spawn(work.clone())).collect();
            let mut holds: Vec<Record> = threads
                .into_iter()
                .flat_map(|thread| thread.join().unwrap())
                .collect();
            holds.sort_by_key(|hold| hold.start);
            find_violations(&holds)
        };

        assert!(!run_threads(false).is_empty());
        assert_eq!(run_threads(true), Vec::<String>::new());
    }
}
