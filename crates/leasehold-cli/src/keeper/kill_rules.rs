//! The keeper's state machine, free of clocks and system calls so that tests control time exactly.
//!
//! The *tree* is the command of `leasehold run` with all its descendants, and `leasehold` is the
//! process that renews the lease. The keeper passes in events and the time, and performs the
//! returned `TreeAction`. Without a renewal, SIGKILL comes `reserve` before the deadline, and
//! SIGTERM `grace` before that.
//!
//! *Leftovers* are the processes of the tree that outlive the command. A *hang-up* is the closing
//! of the connection to `leasehold`, which means that it has died.

use leasehold::Instant;
use std::time::Duration;

/// The durations that determine when a process tree gets SIGTERM and SIGKILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KillTimes {
    /// Time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// Time between SIGKILL and the lease deadline, for the kill to take effect.
    pub reserve: Duration,
}

impl KillTimes {
    /// The default grace period between SIGTERM and SIGKILL. The TTL limits it.
    pub const DEFAULT_KILL_DELAY: Duration = Duration::from_secs(5);

    /// Returns the times for a lease of `ttl`. `grace` is capped at [`KillTimes::max_grace`].
    pub fn for_ttl(ttl: Duration, grace: Duration) -> KillTimes {
        KillTimes {
            grace: grace.min(KillTimes::max_grace(ttl)),
            reserve: (ttl / 10).max(Duration::from_millis(50)),
        }
    }

    /// Returns the maximum grace period. A holder renews when two thirds of its TTL are left, and
    /// SIGTERM is due when `grace + reserve` is left. So a much longer one would terminate healthy
    /// runs between renewals.
    pub fn max_grace(ttl: Duration) -> Duration {
        ttl / 3
    }
}

/// An action on the process tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeAction {
    /// Send SIGTERM to all processes of the tree.
    Terminate,
    /// Report that the command has run for too long, and send SIGTERM.
    TimeOut,
    /// Send SIGKILL to all processes until none is left.
    Kill,
}

/// The state of one guarded tree.
#[derive(Clone, Copy, Debug)]
pub struct TreeRules {
    times: KillTimes,
    /// False for `--on-lost warn`: then the loss of the lease never affects the tree.
    kill_on_loss: bool,
    deadline: Instant,
    /// When the command reaches `--max-runtime`.
    timeout_at: Instant,
    is_timed_out: bool,
    stage: TreeStage,
    /// True once the command itself has exited.
    has_exited: bool,
    is_hung_up: bool,
    /// True once `leasehold` has reported a loss, even if the tree is not terminated for it.
    reported_lost: bool,
    /// True while the keeper may release the lock if `leasehold` dies.
    is_releasable: bool,
    /// True once the command's descendants may continue without the lock.
    is_detached: bool,
    /// True once the job is done, and only its leftover processes are waited for.
    awaits_leftovers: bool,
}

/// How far the termination has come. `lost` is true if the lease caused it, which fails the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TreeStage {
    /// No signal has been sent.
    Watching,
    /// SIGTERM was sent. SIGKILL follows at `kill_by`, or earlier if the lease requires it.
    Terminating { kill_by: Instant, lost: bool },
    /// SIGKILL was sent.
    Killing { lost: bool },
}

impl TreeRules {
    /// A tree that runs under a lease until `deadline`.
    pub fn new(times: KillTimes, kill_on_loss: bool, deadline: Instant) -> TreeRules {
        TreeRules {
            times,
            kill_on_loss,
            deadline,
            timeout_at: Instant::FAR,
            is_timed_out: false,
            stage: TreeStage::Watching,
            has_exited: false,
            is_hung_up: false,
            reported_lost: false,
            is_releasable: true,
            is_detached: false,
            awaits_leftovers: false,
        }
    }

    /// Terminates the tree at `limit`, regardless of the lease.
    pub fn set_timeout(&mut self, limit: Instant) {
        self.timeout_at = limit;
    }

    /// Returns true once the tree was terminated because of its timeout.
    pub fn is_timed_out(&self) -> bool {
        self.is_timed_out
    }

    /// Extends the deadline, unless the tree is already being terminated for a lost lease.
    pub fn on_renewed(&mut self, deadline: Instant) {
        if !self.was_lost() {
            self.deadline = self.deadline.max(deadline);
        }
    }

    /// Handles the report that the store has lost the lease.
    pub fn on_lost(&mut self, now: Instant) -> Option<TreeAction> {
        self.is_releasable = false;
        self.reported_lost = true;
        self.handle_loss(now)
    }

    fn handle_loss(&mut self, now: Instant) -> Option<TreeAction> {
        if !self.is_bound_to_lease() {
            return None;
        }

        match self.stage {
            TreeStage::Watching => {
                self.terminate(now, now + self.times.grace, !self.awaits_leftovers)
            }
            // Already terminating, perhaps for a timeout or for leftovers. `lost` keeps its value,
            // so that a later loss does not turn such a run into a lost one.
            TreeStage::Terminating { kill_by, lost } => {
                self.stage = TreeStage::Terminating {
                    kill_by: kill_by.min(now + self.times.grace),
                    lost,
                };
                self.tick(now)
            }
            TreeStage::Killing { .. } => None,
        }
    }

    /// Handles the death of `leasehold`, after which no renewal will be reported.
    pub fn on_hangup(&mut self, now: Instant) -> Option<TreeAction> {
        self.is_hung_up = true;
        // The keeper does not release a lease that it had already given up as lost.
        self.is_releasable &= !self.was_lost();
        self.handle_loss(now)
    }

    /// Returns true if the keeper must release the lock: `leasehold` died while holding it, and no
    /// process relies on it any more.
    pub fn may_release(&self, now: Instant, tree_is_empty: bool) -> bool {
        let is_unused = tree_is_empty || self.is_detached;
        self.is_hung_up && self.is_releasable && is_unused && !self.is_past_deadline(now)
    }

    /// Records that the command itself has exited. Its descendants may still run.
    pub fn on_command_exit(&mut self) {
        self.has_exited = true;
    }

    /// Records that the job is done. The lease and the timeout still end its leftover processes in
    /// time, but no longer turn the run into a failure.
    pub fn await_leftovers(&mut self) {
        self.awaits_leftovers = true;
    }

    /// Terminates the command's leftover processes after the run has finished.
    pub fn kill_leftovers(&mut self, now: Instant) -> Option<TreeAction> {
        if self.stage != TreeStage::Watching {
            return None;
        }
        self.terminate(now, now + self.times.grace, false)
    }

    /// Lets the leftover processes continue without the lock, unless they are being terminated.
    pub fn detach(&mut self) {
        self.is_detached = self.stage == TreeStage::Watching;
    }

    /// Handles the passage of time.
    pub fn tick(&mut self, now: Instant) -> Option<TreeAction> {
        match self.stage {
            TreeStage::Watching if self.awaits_leftovers && now >= self.next_tick() => {
                self.kill_leftovers(now)
            }
            TreeStage::Watching if self.is_bound_to_lease() && now >= self.term_at() => {
                // `kill_at` already leaves the grace period, so no earlier limit is needed.
                self.terminate(now, Instant::FAR, true)
            }
            TreeStage::Watching if !self.is_detached && now >= self.timeout_at => {
                self.stage = TreeStage::Terminating {
                    kill_by: now + self.times.grace,
                    lost: false,
                };
                self.is_timed_out = true;
                Some(TreeAction::TimeOut)
            }
            TreeStage::Terminating { kill_by, lost } if now >= kill_by.min(self.kill_at()) => {
                self.stage = TreeStage::Killing { lost };
                Some(TreeAction::Kill)
            }
            _ => None,
        }
    }

    /// Returns when `tick` is due; [`Instant::FAR`] for never.
    pub fn next_tick(&self) -> Instant {
        match self.stage {
            TreeStage::Watching if self.is_bound_to_lease() => self.term_at().min(self.timeout_at),
            TreeStage::Watching => self.timeout_at,
            TreeStage::Terminating { kill_by, .. } => kill_by.min(self.kill_at()),
            _ => Instant::FAR,
        }
    }

    /// Returns true once the tree was signalled because the lease was lost or about to expire.
    pub fn was_lost(&self) -> bool {
        matches!(
            self.stage,
            TreeStage::Terminating { lost: true, .. } | TreeStage::Killing { lost: true }
        )
    }

    /// Returns true once no new process may rely on the lease.
    pub fn is_lease_over(&self) -> bool {
        self.was_lost() || self.reported_lost || self.is_hung_up
    }

    /// Returns true while the tree is being killed.
    pub fn is_killing(&self) -> bool {
        matches!(self.stage, TreeStage::Killing { .. })
    }

    /// Returns true until the tree is signalled.
    pub fn is_unsignalled(&self) -> bool {
        self.stage == TreeStage::Watching
    }

    /// Returns true once the connection to `leasehold` is closed.
    pub fn is_hung_up(&self) -> bool {
        self.is_hung_up
    }

    /// Returns true once the lease has expired by the clock.
    pub fn is_past_deadline(&self, now: Instant) -> bool {
        now >= self.deadline
    }

    /// Returns the deadline of the lease.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns true if the keeper may exit.
    pub fn is_finished(&self, tree_is_empty: bool) -> bool {
        // With `--on-lost warn` and `leasehold` dead, the keeper exits with the command.
        self.has_exited
            && (tree_is_empty || self.is_detached || (self.is_hung_up && !self.kill_on_loss))
    }

    fn is_bound_to_lease(&self) -> bool {
        self.kill_on_loss && !self.is_detached
    }

    fn terminate(&mut self, now: Instant, kill_by: Instant, lost: bool) -> Option<TreeAction> {
        // No time is left for a grace period, for example after the host was suspended.
        if now >= kill_by.min(self.kill_at()) {
            self.stage = TreeStage::Killing { lost };
            return Some(TreeAction::Kill);
        }

        self.stage = TreeStage::Terminating { kill_by, lost };
        Some(TreeAction::Terminate)
    }

    fn term_at(&self) -> Instant {
        self.kill_at().before(self.times.grace)
    }

    // No process may run when the lease expires, so the kill precedes the deadline by `reserve`,
    // even if that shortens the grace period.
    fn kill_at(&self) -> Instant {
        // With `--on-lost warn`, the lease must not shorten the grace period of a timeout.
        if self.is_timed_out && !self.kill_on_loss {
            return Instant::FAR;
        }
        self.deadline.before(self.times.reserve)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(1_000_000_000_000) + Duration::from_millis(ms)
    }

    /// TTL 30 s: reserve 3 s, grace 5 s, deadline at 30 s; so TERM at 22 s, KILL at 27 s.
    fn rules() -> TreeRules {
        TreeRules::new(
            KillTimes::for_ttl(TTL, KillTimes::DEFAULT_KILL_DELAY),
            true,
            at(30_000),
        )
    }

    #[test]
    fn timeout_terminates_and_grace_stays_within_lease() {
        for (limit, kill) in [(2_000, 7_000), (21_999, 26_999)] {
            let mut rules = rules();
            rules.set_timeout(at(limit));
            assert_eq!(
                (rules.next_tick(), rules.tick(at(limit - 1))),
                (at(limit), None)
            );
            assert_eq!(rules.tick(at(limit)), Some(TreeAction::TimeOut));
            assert_eq!(
                (rules.next_tick(), rules.tick(at(kill))),
                (at(kill), Some(TreeAction::Kill))
            );
            assert!(rules.is_timed_out() && !rules.was_lost());
        }

        let mut rules = rules();
        rules.set_timeout(at(22_001));
        assert_eq!(rules.tick(at(22_001)), Some(TreeAction::Terminate));
        assert!(!rules.is_timed_out() && rules.was_lost() && rules.next_tick() == at(27_000));
    }

    #[test]
    fn grace_is_capped_and_reserve_is_at_least_50_ms() {
        let times = KillTimes::for_ttl(Duration::from_secs(3), KillTimes::DEFAULT_KILL_DELAY);
        assert_eq!(
            times,
            KillTimes {
                grace: Duration::from_secs(1),
                reserve: Duration::from_millis(300)
            }
        );
        assert_eq!(
            KillTimes::for_ttl(Duration::from_millis(400), Duration::ZERO).reserve,
            Duration::from_millis(50)
        );
    }

    #[test]
    fn tree_is_terminated_and_killed_before_lease_expires() {
        let mut rules = rules();
        assert_eq!(rules.next_tick(), at(22_000));
        assert_eq!(rules.tick(at(21_999)), None);
        assert_eq!(rules.tick(at(22_000)), Some(TreeAction::Terminate));
        assert!(rules.was_lost());
        assert_eq!(rules.next_tick(), at(27_000));
        assert_eq!(rules.tick(at(26_999)), None);
        assert_eq!(rules.tick(at(27_000)), Some(TreeAction::Kill));
        assert!(rules.is_killing());
        assert_eq!(rules.next_tick(), Instant::FAR);
    }

    #[test]
    fn renewal_only_postpones_termination() {
        let mut rules = rules();
        rules.on_renewed(at(40_000));
        rules.on_renewed(at(35_000));
        assert_eq!(rules.next_tick(), at(32_000));
        assert_eq!(rules.tick(at(31_999)), None);
        assert!(!rules.was_lost());
    }

    #[test]
    fn renewal_after_sigterm_is_ignored() {
        let mut rules = rules();
        rules.tick(at(22_000));
        rules.on_renewed(at(60_000));
        assert_eq!(rules.next_tick(), at(27_000));
        assert_eq!(rules.tick(at(27_000)), Some(TreeAction::Kill));
    }

    #[test]
    fn reported_loss_terminates_then_kills_after_grace() {
        let mut rules = rules();
        assert_eq!(rules.on_lost(at(1_000)), Some(TreeAction::Terminate));
        assert_eq!(rules.next_tick(), at(6_000));
        assert_eq!(rules.on_lost(at(2_000)), None);
        assert_eq!(rules.next_tick(), at(6_000));
        assert_eq!(rules.tick(at(6_000)), Some(TreeAction::Kill));
    }

    #[test]
    fn grace_never_delays_kill_beyond_lease() {
        let mut rules = rules();
        assert_eq!(rules.on_lost(at(21_000)), Some(TreeAction::Terminate));
        assert_eq!(rules.next_tick(), at(26_000));
        let mut later = self::rules();
        assert_eq!(later.on_lost(at(21_900)), Some(TreeAction::Terminate));
        assert_eq!(later.next_tick(), at(26_900));
        let mut late = self::rules();
        late.tick(at(22_500));
        assert_eq!(late.on_hangup(at(23_000)), None);
        assert_eq!(late.next_tick(), at(27_000));
    }

    #[test]
    fn tick_too_late_for_sigterm_kills() {
        let mut rules = rules();
        assert_eq!(rules.tick(at(28_000)), Some(TreeAction::Kill));
        assert!(rules.was_lost());
    }

    #[test]
    fn hangup_counts_as_loss() {
        let mut rules = rules();
        assert_eq!(rules.on_hangup(at(1_000)), Some(TreeAction::Terminate));
        assert!(rules.was_lost());
    }

    #[test]
    fn abandoned_release_needs_empty_tree_and_valid_lease() {
        let mut rules = rules();
        assert!(
            !rules.may_release(at(1_000), true),
            "leasehold is still running"
        );
        rules.on_hangup(at(1_000));
        assert!(!rules.may_release(at(2_000), false));
        assert!(rules.may_release(at(2_000), true));
        assert!(!rules.may_release(at(30_000), true));
    }

    #[test]
    fn keeper_never_releases_lost_lock() {
        let lose: fn(&mut TreeRules) = |rules| assert!(rules.on_lost(at(1)).is_some());
        let expire: fn(&mut TreeRules) = |rules| assert!(rules.tick(at(22_000)).is_some());
        for cause in [lose, expire] {
            let mut rules = rules();
            cause(&mut rules);
            rules.on_hangup(at(22_001));
            assert!(!rules.may_release(at(22_002), true));
        }
    }

    #[test]
    fn on_lost_warn_never_signals_running_command() {
        let mut rules = TreeRules::new(
            KillTimes::for_ttl(TTL, KillTimes::DEFAULT_KILL_DELAY),
            false,
            at(30_000),
        );
        assert_eq!(rules.next_tick(), Instant::FAR);
        assert_eq!(rules.tick(at(31_000)), None);
        assert_eq!(rules.on_lost(at(31_000)), None);
        assert_eq!(rules.on_hangup(at(31_000)), None);
        assert!(!rules.is_finished(false));
        rules.on_command_exit();
        assert!(rules.is_finished(false));
    }

    #[test]
    fn killing_leftovers_is_bounded_and_is_not_a_loss() {
        let mut rules = rules();
        rules.on_command_exit();
        assert!(!rules.is_finished(false));
        assert!(rules.is_finished(true));
        assert_eq!(
            rules.kill_leftovers(at(20_000)),
            Some(TreeAction::Terminate)
        );
        assert_eq!(rules.next_tick(), at(25_000));
        assert_eq!(rules.kill_leftovers(at(20_001)), None);
        assert_eq!(rules.on_lost(at(20_001)), None);
        assert!(!rules.was_lost());
        assert_eq!(rules.tick(at(25_000)), Some(TreeAction::Kill));
        assert!(!rules.was_lost());
    }

    #[test]
    fn awaited_leftovers_end_in_time_without_failing_the_run() {
        let expire: fn(&mut TreeRules) -> Option<TreeAction> = |rules| rules.tick(at(22_000));
        let lose: fn(&mut TreeRules) -> Option<TreeAction> = |rules| rules.on_lost(at(22_000));
        let time_out: fn(&mut TreeRules) -> Option<TreeAction> = |rules| {
            rules.set_timeout(at(21_999));
            rules.tick(at(21_999))
        };
        for cause in [expire, lose, time_out] {
            let mut rules = rules();
            rules.on_command_exit();
            rules.await_leftovers();
            assert_eq!(rules.tick(at(21_000)), None);

            assert_eq!(cause(&mut rules), Some(TreeAction::Terminate));

            assert_eq!(rules.tick(at(27_000)), Some(TreeAction::Kill));
            assert!(!rules.was_lost() && !rules.is_timed_out());
        }
    }

    #[test]
    fn detached_tree_is_spared_and_lock_is_releasable() {
        let mut rules = rules();
        rules.on_command_exit();
        rules.detach();
        assert!(rules.is_finished(false));
        assert_eq!(
            (rules.tick(at(29_000)), rules.next_tick()),
            (None, Instant::FAR)
        );
        assert_eq!(rules.on_hangup(at(29_000)), None);
        assert!(!rules.was_lost() && rules.may_release(at(29_000), false));
    }

    #[test]
    fn terminating_tree_cannot_be_detached() {
        let mut rules = rules();
        rules.on_lost(at(1_000));
        rules.on_command_exit();
        rules.detach();
        assert!(!rules.is_finished(false));
        assert_eq!(rules.tick(at(6_000)), Some(TreeAction::Kill));
    }

    #[test]
    fn leftovers_near_lease_expiry_are_killed_in_time() {
        let mut rules = rules();
        rules.on_command_exit();
        rules.kill_leftovers(at(21_999));
        rules.on_renewed(at(20_000));
        assert_eq!(rules.next_tick(), at(26_999));
        assert_eq!(rules.kill_leftovers(at(26_999)), None);
        let mut last = TreeRules::new(
            KillTimes::for_ttl(TTL, KillTimes::DEFAULT_KILL_DELAY),
            true,
            at(4_000),
        );
        last.on_command_exit();
        assert_eq!(last.kill_leftovers(at(1_000)), Some(TreeAction::Kill));
    }

    const TTL_PAGE: &str = include_str!("../../../../docs/concepts/choosing-a-ttl.md");

    #[test]
    fn manual_has_the_shortest_ttl_for_each_outage() {
        let (_, table) = TTL_PAGE.split_once("|--:|--:|--:|--:|\n").unwrap();
        let rows: Vec<&str> = table.lines().take_while(|row| !row.is_empty()).collect();
        let graces = [KillTimes::DEFAULT_KILL_DELAY, Duration::from_secs(1)];

        for row in &rows {
            let outage = row.split(' ').nth(1).unwrap().parse().unwrap();
            let library = shortest_ttl(outage, library_outage);
            let [run, brief] = graces.map(|grace| shortest_ttl(outage, |t| run_outage(t, grace)));

            let expected = format!("| {outage} s | {library} s | {run} s | {brief} s |");
            assert_eq!(*row, expected);
        }
        assert!(!rows.is_empty());
    }

    #[test]
    fn manual_has_the_outage_that_a_command_survives() {
        let ttl = leasehold::HoldPolicy::default().ttl;
        let grace = KillTimes::DEFAULT_KILL_DELAY;
        let (percent, reconnect) = library_formula();

        let library = library_outage(ttl).as_secs();
        let run = run_outage(ttl, grace);
        let run_percent = (run + grace + reconnect).as_millis() * 100 / ttl.as_millis();
        let reconnect = reconnect.as_secs();

        for text in [
            format!("× TTL − {reconnect} s | {library} s |"),
            format!(
                "| 0.{run_percent} × TTL − grace − {reconnect} s | {} s |",
                run.as_secs()
            ),
            format!("(outage + {reconnect} s) / 0.{percent},"),
            format!("(outage + grace + {reconnect} s) / 0.{run_percent}."),
        ] {
            assert!(TTL_PAGE.contains(&text), "the page lacks {text}");
        }
    }

    #[test]
    fn planned_failover_fits_the_first_row() {
        let timing = include_str!("../../../../docs/reference/timing.md");
        let (_, table) = TTL_PAGE.split_once("|--:|--:|--:|--:|\n").unwrap();
        let outage = table.split(' ').nth(1).unwrap();

        let failover = format!("name the new primary, usually 1 to {outage} s.");

        assert!(timing.contains(&failover), "the page lacks {failover}");
    }

    /// Returns the shortest TTL that covers the outage. Both are in seconds.
    fn shortest_ttl(outage: u64, survived: impl Fn(Duration) -> Duration) -> u64 {
        (1..1000)
            .find(|ttl| survived(Duration::from_secs(*ttl)) >= Duration::from_secs(outage))
            .unwrap()
    }

    /// Returns the longest outage that does not cause SIGTERM.
    fn run_outage(ttl: Duration, grace: Duration) -> Duration {
        let deadline = at(0) + ttl;
        let sigterm_at = TreeRules::new(KillTimes::for_ttl(ttl, grace), true, deadline).next_tick();
        library_outage(ttl).saturating_sub(deadline.since(sigterm_at))
    }

    fn library_outage(ttl: Duration) -> Duration {
        let (percent, reconnect) = library_formula();
        (ttl * percent / 100).saturating_sub(reconnect)
    }

    /// Reads the share of the TTL and the time to reconnect from the page. The CLI cannot use the
    /// holder's rules, so `ttl_advice` in `leasehold-core` checks these two numbers.
    fn library_formula() -> (u32, Duration) {
        let (_, formula) = TTL_PAGE.split_once("| Library | 0.").unwrap();
        let (percent, rest) = formula.split_once(" × TTL − ").unwrap();
        let (reconnect, _) = rest.split_once(" s").unwrap();
        (
            percent.parse().unwrap(),
            Duration::from_secs(reconnect.parse().unwrap()),
        )
    }
}
