"""The negative controls: for each scenario, bugs of `reference.py` that the scenario must catch.

`reference.py` is a correct client whose bugs can be switched on by name. A scenario that passed
with its bug would test nothing.
"""

import sys
from dataclasses import dataclass
from pathlib import Path

from .stage import Program


@dataclass(frozen=True)
class Control:
    """A scenario must fail the reference client with this bug, and for this reason."""

    scenario: str
    bug: str
    reason: str
    """A part of the failure message."""
    ttl: str | None = None
    """The TTL at which the bug shows, unless it does at both."""


def reference(*bugs: str) -> Program:
    """Return the reference driver with these bugs switched on."""
    return Program([sys.executable, "-IS", str(Path(__file__).with_name("reference.py")), *bugs])


_OVERLAP = "two held the lock at once"
_STILL_HELD = "while another process held the lock, check gave 'held'"
_ENTERED = "while another process held the lock, acquire gave 'held'"
_LOST = "a healthy lock was lost"
_LEAKED = "the lock of a cancelled wait was not free"

CONTROLS = [
    Control("deadline_comes_from_the_agent", "deadline_is_the_ttl", _OVERLAP, "default"),
    Control("deadline_counts_from_the_request", "grant_counts_from_answer", "after acquire is"),
    Control("deadline_counts_from_the_request", "check_counts_from_answer", "after check is"),
    Control("lock_outlasts_its_ttl", "never_refreshes", _LOST),
    Control("lock_outlasts_its_ttl", "refreshes_once", _LOST, "short"),
    Control("lock_is_kept_after_a_wait", "refreshes_by_ttl", _LOST, "default"),
    Control("silent_hold_expires", "refreshes_despite_silence", "refreshed a hold with `silence`"),
    Control("expired_grant_is_not_used", "uses_stale_grant", _ENTERED),
    Control("stale_grant_is_refreshed", "uses_stale_grant", "started with no time left"),
    Control("second_wait_keeps_the_timeout", "timeout_starts_again", "waited 6.0 s again"),
    Control("lost_grant_is_requested_again", "reports_lost_grant", "acquire gave 'lost'"),
    Control("lost_grant_is_requested_again", "timeout_starts_again", "s again"),
    Control("holder_is_stopped", "never_loses", _STILL_HELD),
    Control("agent_is_frozen", "silence_means_held", _STILL_HELD),
    Control("store_is_frozen", "check_renews_the_ttl", _OVERLAP),
    Control("accessors_read_the_clock", "left_ignores_the_clock", "time left past its deadline"),
    Control("loss_is_signalled_at_the_deadline", "waits_for_the_answer", "no loss was signalled"),
    Control("paused_client_asks_once", "waits_for_the_answer", "no loss was signalled"),
    Control("paused_client_asks_once", "gives_up_after_pause", "gave up without asking"),
    Control("released_hold_is_not_held", "release_keeps_deadline", "released hold has time left"),
    Control("late_answer_after_release", "late_answer_revives", "released hold has time left"),
    Control("late_answer_after_loss", "late_answer_revives", "lost hold has time left", "default"),
    Control("holders_take_turns", "never_waits", _ENTERED),
    Control("holder_is_killed", "lock_delay_by_default", "killed process was not free"),
    Control("garbage_collection_keeps_the_lock", "finalizer_releases", "collection released"),
    Control("release_names_one_hold", "releases_latest", "another hold"),
    Control("forked_child_has_its_own_connection", "child_holds", "holds its parent's lock"),
    Control("forked_child_has_its_own_connection", "child_releases", "another hold"),
    Control("bad_request_harms_no_other", "error_closes_connection", "another hold"),
    Control("cancelled_wait_harms_no_other", "cancel_closes_connection", "another hold"),
    Control("cancellation_races_the_grant", "cancel_sends_no_release", _LEAKED, "default"),
    Control("connects_lazily", "connects_eagerly", "connected before its first lock"),
    Control("first_lock_waits_for_the_store", "needs_the_store", "acquire gave 'unavailable'"),
    Control("agent_is_killed", "never_loses", _STILL_HELD),
    Control("dead_agent_is_noticed", "ignores_end_of_connection", "dead agent was not lost"),
    Control("dead_agent_is_replaced", "never_reconnects", "after the agent died, acquire gave"),
    Control("dead_agent_is_replaced", "old_id_on_new_connection", "another hold"),
    Control("closing_leaves_no_false_hold", "close_keeps_holds", "has time left", "default"),
    Control("busy_is_its_own_result", "busy_is_unavailable", "lock gave 'unavailable'"),
    Control("unavailable_is_its_own_result", "unavailable_is_busy", "not 'unavailable'"),
    Control("loss_has_a_reason", "loss_without_reason", "gave no reason"),
    Control("release_reports_an_unnoticed_loss", "release_hides_loss", "'released', not 'lost'"),
    Control("loss_does_not_mask_an_exception", "loss_masks_exception", "exception became 'lost'"),
    Control("release_frees_after_agent_death", "never_frees", "did not free the lock"),
    Control("freed_lock_keeps_min_hold", "frees_without_cooldown", "has no cooldown"),
    Control("unanswered_release_frees_nothing", "frees_after_release", "that it had released"),
    Control("broken_connection_frees_nothing", "names_a_dead_agent", "live agent was freed"),
    Control("detached_lock_is_resumed", "detach_keeps_deadline", "detached hold has time left"),
    Control("stale_ticket_harms_nobody", "stale_ticket_is_invalid", "'invalid'"),
    Control("refused_detach_keeps_the_hold", "sends_any_ttl", "a refused detach"),
    Control("ticket_has_one_worker", "resume_never_waits", "waited for the first gave 'busy'"),
    Control("retry_resumes_a_kept_ticket", "failure_counts_as_done", "an attempt gave 'lost'"),
    Control("retry_resumes_a_kept_ticket", "never_done", "a finished job was kept"),
    Control("failed_job_releases_by_default", "always_keeps", "a failed job was kept"),
    Control("retry_follows_a_dead_agent", "frees_without_worker", "the retry gave 'busy'"),
    Control("memory_clients_exclude_each_other", "agent_per_client", "acquire gave 'held'"),
    Control("holder_is_named_after_its_program", "names_no_program", "is shown as 'leasehold"),
    Control("pool_grants_each_member_once", "named_after_the_pool", "not named after its member"),
    Control("expired_member_is_not_used", "uses_stale_grant", "that another process held"),
    Control("cancellation_frees_the_member", "cancel_sends_no_release", _LEAKED),
    Control("member_is_freed_after_agent_death", "frees_the_pool", "did not free the member"),
    Control("detached_member_is_resumed", "resume_has_no_name", "has another name"),
    Control("pool_grant_needs_a_member", "accepts_any_grant", "without a member gave 'held'"),
    Control("pool_grant_needs_a_member", "keeps_refused_grant", "was not released"),
    Control("only_a_certain_self_wait_fails", "handle_is_certain", "may yet succeed gave"),
    Control("only_a_certain_self_wait_fails", "drops_warnings", "caused no warning"),
    Control("opposite_orders_are_a_deadlock", "deadlock_is_busy", "not with one victim"),
    Control("cycle_has_every_kind_of_lock", "named_after_the_pool", "did not end"),
    Control("cycle_with_a_timeout_has_no_victim", "times_out_by_itself", "not 'busy'"),
    Control("busy_names_the_holder", "busy_without_why", "the error does not say"),
    Control("short_wait_sends_nothing", "reports_at_once", "was reported after"),
    Control("short_wait_sends_nothing", "reports_short_timeout", "short timeout was reported"),
    Control("old_agent_rejects_the_report", "rejected_report_is_fatal", "released a hold"),
    Control("lock_of_own_run_is_requested_again", "under_run_is_an_error", "gave 'invalid'"),
    Control("long_wait_names_the_holder", "candidate_is_no_standby", "a candidate caused"),
    Control("only_a_late_wait_becomes_certain", "handle_becomes_certain", "may yet succeed gave"),
]
