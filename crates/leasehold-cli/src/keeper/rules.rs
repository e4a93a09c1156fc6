//! The keeper's state machine, free of clocks and system calls so that tests control time exactly.

use leasehold::Instant;
use std::time::Duration;

/// The durations that determine when a process tree gets SIGTERM and SIGKILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct EndingTimes {
    /// Time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// Time between SIGKILL and the lease deadline, for the kill to take effect.
    pub reserve: Duration,
}

impl EndingTimes {
    /// The grace period unless the user chooses another. The TTL limits it.
    pub const DEFAULT_GRACE: Duration = Duration::from_secs(5);

    /// Returns the times for a lease of `ttl`. `grace` is capped at [`KillTimes::max_grace`].
    pub fn of(ttl: Duration, grace: Duration) -> EndingTimes {
        EndingTimes {
            grace: grace.min(EndingTimes::most_grace(ttl)),
            reserve: (ttl / 10).max(Duration::from_millis(50)),
        }
    }

    /// Returns the maximum grace period. A longer one would terminate healthy runs between
    /// renewals.
    pub fn most_grace(ttl: Duration) -> Duration {
        ttl / 3
    }
}

/// An action on the process tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeAction {
    /// Send SIGTERM to all processes of the tree.
    Term,
    /// Report that the command has run for too long, and send SIGTERM.
    TimeOut,
    /// Send SIGKILL to all processes until none is left.
    Kill,
}

/// The state of one guarded tree.
#[derive(Clone, Copy, Debug)]
pub struct TreeRules {
    spans: EndingTimes,
    /// False for `--on-lost warn`: then the loss of the lease never affects the tree.
    kills: bool,
    deadline: Instant,
    /// When the command reaches `--max-runtime`.
    time_limit: Instant,
    is_timed_out: bool,
    stage: TreeStage,
    main_ended: bool,
    hung_up: bool,
    reported_lost: bool,
    /// True while the keeper may release the lock if `leasehold` dies.
    is_releasable: bool,
    /// True once the command's descendants may continue without the lock.
    is_left: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TreeStage {
    /// No signal has been sent.
    Watching,
    /// SIGTERM was sent. SIGKILL follows at `kill_by`, or earlier if the lease requires it.
    Ending { until: Instant, lost: bool },
    /// SIGKILL was sent.
    Killing { lost: bool },
}

impl TreeRules {
    /// A tree that runs under a lease until `deadline`.
    pub fn new(spans: EndingTimes, kills: bool, deadline: Instant) -> TreeRules {
        TreeRules {
            spans,
            kills,
            deadline,
            time_limit: Instant::FAR,
            is_timed_out: false,
            stage: TreeStage::Watching,
            main_ended: false,
            hung_up: false,
            reported_lost: false,
            is_releasable: true,
            is_left: false,
        }
    }

    /// Terminates the tree at `limit`, regardless of the lease.
    pub fn limit_time(&mut self, limit: Instant) {
        self.time_limit = limit;
    }

    /// Returns true once the tree was terminated because of its timeout.
    pub fn is_timed_out(&self) -> bool {
        self.is_timed_out
    }

    /// Extends the deadline, unless the tree is already being terminated for a lost lease.
    pub fn renewed(&mut self, deadline: Instant) {
        if !self.was_lost() {
            self.deadline = self.deadline.max(deadline);
        }
    }

    /// Handles the report that the store has lost the lease.
    pub fn lost(&mut self, now: Instant) -> Option<TreeAction> {
        (self.is_releasable, self.reported_lost) = (false, true);
        self.give_up(now)
    }

    fn give_up(&mut self, now: Instant) -> Option<TreeAction> {
        if !self.ends_with_lease() {
            return None;
        }
        match self.stage {
            TreeStage::Watching => self.end(now, now + self.spans.grace, true),
            // Already terminating. `lost` is kept: a command that exited in time lost nothing.
            TreeStage::Ending { until, lost } => {
                self.stage = TreeStage::Ending { until: until.min(now + self.spans.grace), lost };
                self.tick(now)
            }
            TreeStage::Killing { .. } => None,
        }
    }

    /// Handles the death of `leasehold`, after which no renewal will be reported.
    pub fn hung_up(&mut self, now: Instant) -> Option<TreeAction> {
        self.hung_up = true;
        self.is_releasable &= !self.was_lost();
        self.give_up(now)
    }

    /// Returns true if the keeper must release the lock: `leasehold` died while holding it, and no
    /// process relies on it any more.
    pub fn may_release(&self, now: Instant, tree_is_empty: bool) -> bool {
        let is_unused = tree_is_empty || self.is_left;
        self.hung_up && self.is_releasable && is_unused && !self.is_past_deadline(now)
    }

    /// Records that the command itself has exited. Its descendants may still run.
    pub fn main_ended(&mut self) {
        self.main_ended = true;
    }

    /// Terminates the command's leftover processes after the run has finished.
    pub fn sweep(&mut self, now: Instant) -> Option<TreeAction> {
        if self.stage != TreeStage::Watching {
            return None;
        }
        self.end(now, now + self.spans.grace, false)
    }

    /// Lets the leftover processes continue without the lock, unless they are being terminated.
    pub fn leave(&mut self) {
        self.is_left = self.stage == TreeStage::Watching;
    }

    /// Handles the passage of time.
    pub fn tick(&mut self, now: Instant) -> Option<TreeAction> {
        match self.stage {
            TreeStage::Watching if self.ends_with_lease() && now >= self.term_at() => {
                self.end(now, Instant::FAR, true)
            }
            TreeStage::Watching if !self.is_left && now >= self.time_limit => {
                self.stage = TreeStage::Ending { until: now + self.spans.grace, lost: false };
                self.is_timed_out = true;
                Some(TreeAction::TimeOut)
            }
            TreeStage::Ending { until, lost } if now >= until.min(self.kill_at()) => {
                self.stage = TreeStage::Killing { lost };
                Some(TreeAction::Kill)
            }
            _ => None,
        }
    }

    /// Returns when `tick` is due; [`Instant::FAR`] for never.
    pub fn wake(&self) -> Instant {
        match self.stage {
            TreeStage::Watching if self.ends_with_lease() => self.term_at().min(self.time_limit),
            TreeStage::Watching => self.time_limit,
            TreeStage::Ending { until, .. } => until.min(self.kill_at()),
            _ => Instant::FAR,
        }
    }

    /// Returns true once the tree was signalled because the lease was lost or about to expire.
    pub fn was_lost(&self) -> bool {
        matches!(
            self.stage,
            TreeStage::Ending { lost: true, .. } | TreeStage::Killing { lost: true }
        )
    }

    /// Returns true once no new process may rely on the lease.
    pub fn is_lease_over(&self) -> bool {
        self.was_lost() || self.reported_lost || self.hung_up
    }

    /// Returns true while the tree is being killed.
    pub fn is_killing(&self) -> bool {
        matches!(self.stage, TreeStage::Killing { .. })
    }

    /// Returns true until the tree is signalled.
    pub fn is_watching(&self) -> bool {
        self.stage == TreeStage::Watching
    }

    /// Returns true once the connection to `leasehold` is closed.
    pub fn is_hung_up(&self) -> bool {
        self.hung_up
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
    pub fn is_over(&self, tree_is_empty: bool) -> bool {
        // With `--on-lost warn` and `leasehold` dead, the keeper exits with the command.
        self.main_ended && (tree_is_empty || self.is_left || (self.hung_up && !self.kills))
    }

    fn ends_with_lease(&self) -> bool {
        self.kills && !self.is_left
    }

    fn end(&mut self, now: Instant, until: Instant, lost: bool) -> Option<TreeAction> {
        if now >= until.min(self.kill_at()) {
            self.stage = TreeStage::Killing { lost };
            return Some(TreeAction::Kill);
        }
        self.stage = TreeStage::Ending { until, lost };
        Some(TreeAction::Term)
    }

    fn term_at(&self) -> Instant {
        self.kill_at().before(self.spans.grace)
    }

    // No process may run when the lease expires, so the kill precedes the deadline by `reserve`,
    // even if that shortens the grace period.
    fn kill_at(&self) -> Instant {
        if self.is_timed_out && !self.kills {
            return Instant::FAR;
        }
        self.deadline.before(self.spans.reserve)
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
        TreeRules::new(EndingTimes::of(TTL, EndingTimes::DEFAULT_GRACE), true, at(30_000))
    }

    #[test]
    fn a_time_limit_terminates_on_time_and_its_grace_never_outlasts_the_lease() {
        for (limit, kill) in [(2_000, 7_000), (21_999, 26_999)] {
            let mut rules = rules();
            rules.limit_time(at(limit));
            assert_eq!((rules.wake(), rules.tick(at(limit - 1))), (at(limit), None));
            assert_eq!(rules.tick(at(limit)), Some(TreeAction::TimeOut));
            assert_eq!((rules.wake(), rules.tick(at(kill))), (at(kill), Some(TreeAction::Kill)));
            assert!(rules.is_timed_out() && !rules.was_lost());
        }
        let mut rules = rules();
        rules.limit_time(at(22_001));
        assert_eq!(rules.tick(at(22_001)), Some(TreeAction::Term));
        assert!(!rules.is_timed_out() && rules.was_lost() && rules.wake() == at(27_000));
    }

    #[test]
    fn grace_is_at_most_a_third_of_the_ttl_and_the_reserve_never_below_50_ms() {
        let spans = EndingTimes::of(Duration::from_secs(3), EndingTimes::DEFAULT_GRACE);
        assert_eq!(
            spans,
            EndingTimes { grace: Duration::from_secs(1), reserve: Duration::from_millis(300) }
        );
        assert_eq!(
            EndingTimes::of(Duration::from_millis(400), Duration::ZERO).reserve,
            Duration::from_millis(50)
        );
    }

    #[test]
    fn an_unrenewed_lease_is_termed_before_and_killed_before_its_end() {
        let mut rules = rules();
        assert_eq!(rules.wake(), at(22_000));
        assert_eq!(rules.tick(at(21_999)), None);
        assert_eq!(rules.tick(at(22_000)), Some(TreeAction::Term));
        assert!(rules.was_lost());
        assert_eq!(rules.wake(), at(27_000));
        assert_eq!(rules.tick(at(26_999)), None);
        assert_eq!(rules.tick(at(27_000)), Some(TreeAction::Kill));
        assert!(rules.is_killing());
        assert_eq!(rules.wake(), Instant::FAR);
    }

    #[test]
    fn a_renewal_moves_both_and_never_back() {
        let mut rules = rules();
        rules.renewed(at(40_000));
        rules.renewed(at(35_000));
        assert_eq!(rules.wake(), at(32_000));
        assert_eq!(rules.tick(at(31_999)), None);
        assert!(!rules.was_lost());
    }

    #[test]
    fn a_renewal_after_term_saves_nobody() {
        let mut rules = rules();
        rules.tick(at(22_000));
        rules.renewed(at(60_000));
        assert_eq!(rules.wake(), at(27_000));
        assert_eq!(rules.tick(at(27_000)), Some(TreeAction::Kill));
    }

    #[test]
    fn loss_by_state_terms_at_once_and_kills_after_the_grace() {
        let mut rules = rules();
        assert_eq!(rules.lost(at(1_000)), Some(TreeAction::Term));
        assert_eq!(rules.wake(), at(6_000));
        assert_eq!(rules.lost(at(2_000)), None);
        assert_eq!(rules.wake(), at(6_000));
        assert_eq!(rules.tick(at(6_000)), Some(TreeAction::Kill));
    }

    #[test]
    fn the_kill_never_waits_for_a_grace_beyond_the_lease() {
        let mut rules = rules();
        assert_eq!(rules.lost(at(21_000)), Some(TreeAction::Term));
        assert_eq!(rules.wake(), at(26_000));
        let mut later = self::rules();
        assert_eq!(later.lost(at(21_900)), Some(TreeAction::Term));
        assert_eq!(later.wake(), at(26_900));
        let mut late = self::rules();
        late.tick(at(22_500));
        assert_eq!(late.hung_up(at(23_000)), None);
        assert_eq!(late.wake(), at(27_000));
    }

    #[test]
    fn a_tick_that_comes_too_late_for_term_kills() {
        let mut rules = rules();
        assert_eq!(rules.tick(at(28_000)), Some(TreeAction::Kill));
        assert!(rules.was_lost());
    }

    #[test]
    fn the_end_of_the_pipe_is_a_loss() {
        let mut rules = rules();
        assert_eq!(rules.hung_up(at(1_000)), Some(TreeAction::Term));
        assert!(rules.was_lost());
    }

    #[test]
    fn an_abandoned_lock_is_released_only_when_its_tree_is_gone_and_its_lease_in_force() {
        let mut rules = rules();
        assert!(!rules.may_release(at(1_000), true), "leasehold is still running");
        rules.hung_up(at(1_000));
        assert!(!rules.may_release(at(2_000), false));
        assert!(rules.may_release(at(2_000), true));
        assert!(!rules.may_release(at(30_000), true));
    }

    #[test]
    fn a_lock_that_was_lost_is_never_released_by_the_keeper() {
        let is_lost: fn(&mut TreeRules) = |rules| assert!(rules.lost(at(1)).is_some());
        let runs_out: fn(&mut TreeRules) = |rules| assert!(rules.tick(at(22_000)).is_some());
        for happens in [is_lost, runs_out] {
            let mut rules = rules();
            happens(&mut rules);
            rules.hung_up(at(22_001));
            assert!(!rules.may_release(at(22_002), true));
        }
    }

    #[test]
    fn warn_never_touches_the_tree_of_a_running_command() {
        let mut rules =
            TreeRules::new(EndingTimes::of(TTL, EndingTimes::DEFAULT_GRACE), false, at(30_000));
        assert_eq!(rules.wake(), Instant::FAR);
        assert_eq!(rules.tick(at(31_000)), None);
        assert_eq!(rules.lost(at(31_000)), None);
        assert_eq!(rules.hung_up(at(31_000)), None);
        assert!(!rules.is_over(false));
        rules.main_ended();
        assert!(rules.is_over(false));
    }

    #[test]
    fn a_sweep_is_no_loss_and_is_bounded_by_grace_and_lease() {
        let mut rules = rules();
        rules.main_ended();
        assert!(!rules.is_over(false));
        assert!(rules.is_over(true));
        assert_eq!(rules.sweep(at(20_000)), Some(TreeAction::Term));
        assert_eq!(rules.wake(), at(25_000));
        assert_eq!(rules.sweep(at(20_001)), None);
        assert_eq!(rules.lost(at(20_001)), None);
        assert!(!rules.was_lost());
        assert_eq!(rules.tick(at(25_000)), Some(TreeAction::Kill));
        assert!(!rules.was_lost());
    }

    #[test]
    fn a_tree_that_was_left_is_never_touched_and_its_lock_may_be_released() {
        let mut rules = rules();
        rules.main_ended();
        rules.leave();
        assert!(rules.is_over(false));
        assert_eq!((rules.tick(at(29_000)), rules.wake()), (None, Instant::FAR));
        assert_eq!(rules.hung_up(at(29_000)), None);
        assert!(!rules.was_lost() && rules.may_release(at(29_000), false));
    }

    #[test]
    fn a_tree_that_was_told_to_end_cannot_be_left_any_more() {
        let mut rules = rules();
        rules.lost(at(1_000));
        rules.main_ended();
        rules.leave();
        assert!(!rules.is_over(false));
        assert_eq!(rules.tick(at(6_000)), Some(TreeAction::Kill));
    }

    #[test]
    fn a_sweep_near_the_end_of_the_lease_kills_in_time() {
        let mut rules = rules();
        rules.main_ended();
        rules.sweep(at(21_999));
        rules.renewed(at(20_000));
        assert_eq!(rules.wake(), at(26_999));
        assert_eq!(rules.sweep(at(26_999)), None);
        let mut last =
            TreeRules::new(EndingTimes::of(TTL, EndingTimes::DEFAULT_GRACE), true, at(4_000));
        last.main_ended();
        assert_eq!(last.sweep(at(1_000)), Some(TreeAction::Kill));
    }
}
