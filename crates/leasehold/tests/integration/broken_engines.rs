//! Each flaw of a broken engine is detected by the conformance suites listed beside it.
#![cfg(feature = "conformance")]

use crate::support::broken::{self, Flaw};
use leasehold::conformance::SUITES;
use leasehold::conformance::differential::differential;
use leasehold::runtime::virtual_time;
use std::panic::{AssertUnwindSafe, catch_unwind};

const DIFFERENTIAL: &str = "differential::random_commands_are_answered_as_by_the_reference";

macro_rules! flaw_tests {
    ($($name:ident: $flaw:ident by [$($suite:expr),+ $(,)?],)+) => {
        $(#[test]
        fn $name() {
            for suite in [$($suite),+] {
                assert!(suite_fails(Flaw::$flaw, suite), "{suite} must detect {:?}", Flaw::$flaw);
            }
        })+
    };
}

flaw_tests! {
    detects_grant_to_every_claim: GrantsEveryClaim by [
        "exclusion::a_held_resource_is_busy_to_those_who_do_not_wait",
        "exclusion::claims_of_one_client_exclude_each_other",
        "exclusion::never_two_hold_at_once_under_contention",
        DIFFERENTIAL,
    ],
    detects_queued_non_blocking_claim: BusyClaimIsQueued by ["exclusion::a_held_resource_is_busy_to_those_who_do_not_wait", DIFFERENTIAL],
    detects_release_without_owner_check: ReleasesWithoutOwnerCheck by [
        "idempotence::a_strangers_release_takes_nothing",
        "idempotence::a_second_release_changes_nothing",
        "leases::a_late_release_takes_nothing",
        DIFFERENTIAL,
    ],
    detects_renewal_without_owner_check: RenewsWithoutOwnerCheck by [
        "leases::a_strangers_renewal_is_lost",
        "leases::a_late_renewal_is_lost_and_revives_nothing",
        "exclusion::a_held_resource_queues_those_who_wait",
        DIFFERENTIAL,
    ],
    detects_renewal_of_expired_lease: RenewalRevives by ["leases::a_late_renewal_is_lost_and_revives_nothing"],
    detects_renewal_that_shortens_lease: RenewalShortens by ["leases::a_renewal_never_shortens_the_lease", "idempotence::an_owners_repeat_never_shortens_the_lease"],
    detects_reused_token_on_retry: RepeatKeepsItsToken by [
        "idempotence::an_owners_repeat_is_granted_again_with_a_new_token",
        "tokens::tokens_rise_across_clients_and_resources",
        DIFFERENTIAL,
    ],
    detects_per_resource_tokens: TokensPerResource by ["tokens::tokens_rise_across_clients_and_resources", DIFFERENTIAL],
    detects_per_client_tokens: TokensPerClient by [
        "tokens::a_new_client_starts_above_all_earlier_tokens",
        "tokens::tokens_rise_across_clients_and_resources",
        DIFFERENTIAL,
    ],
    detects_reply_with_lease_of_hand_off: GrantEndsWithQueueEntry by ["exclusion::a_free_resource_is_granted", DIFFERENTIAL],
    detects_early_expiry: ExpiresEarly by ["leases::an_expired_hold_goes_to_the_waiter"],
    detects_lease_that_never_expires: NeverExpires by [
        "leases::an_expired_hold_goes_to_the_waiter",
        "leases::a_late_renewal_is_lost_and_revives_nothing",
        "tokens::tokens_rise_after_an_expiry",
        "revocation::a_revoked_hold_ends_with_its_old_lease",
    ],
    detects_waiter_that_never_expires: WaitersNeverExpire by ["hand_off::a_dead_waiter_is_passed_over"],
    detects_ignored_margin: MarginIsIgnored by [
        "hand_off::a_waiter_short_of_its_margin_is_passed_over_and_keeps_its_rank",
        "hand_off::a_waiter_that_was_passed_over_is_granted_by_its_next_ask",
    ],
    detects_hand_off_outlasting_queue_entry: HandOffLastsFullTtl by ["hand_off::a_hand_off_ends_with_the_place"],
    detects_heartbeat_losing_position: HeartbeatLosesPosition by [
        "hand_off::waiters_are_served_in_order_of_arrival",
        "idempotence::a_waiters_repeat_keeps_its_place",
        DIFFERENTIAL,
    ],
    detects_ignored_withdrawal: WithdrawalIsForgotten by [
        "hand_off::a_withdrawn_waiter_is_passed_over",
        "permits::a_withdrawn_writer_lets_readers_in",
        "revocation::a_revoked_waiter_is_withdrawn",
        DIFFERENTIAL,
    ],
    detects_push_naming_first_request: PushNamesFirstRequest by ["hand_off::a_release_grants_the_waiter_and_names_its_last_ask"],
    detects_push_timed_from_receipt: PushCountsFromReceipt by [
        "hand_off::a_release_grants_the_waiter_and_names_its_last_ask",
        DIFFERENTIAL,
    ],
    detects_lost_push: PushIsLost by ["hand_off::a_release_grants_the_waiter_and_names_its_last_ask", DIFFERENTIAL],
    detects_ignored_min_hold: MinHoldIsIgnored by [
        "cooldowns::a_release_that_keeps_others_out_is_final_for_its_owner",
        "cooldowns::a_cooldown_ends_by_itself",
        "cooldowns::a_cooldown_is_not_handed_off",
        DIFFERENTIAL,
    ],
    detects_ignored_lock_delay: LockDelayIsIgnored by [
        "cooldowns::a_lost_hold_keeps_others_out_for_its_lock_delay",
        "cooldowns::a_lock_delay_ends_by_itself",
        "cooldowns::a_hand_off_carries_the_waiters_lock_delay",
    ],
    detects_cooldown_after_late_release: LateReleaseStartsCooldown by ["cooldowns::a_late_release_keeps_nobody_out"],
    detects_grant_of_released_claim: ReleasedClaimIsGrantedAgain by [
        "cooldowns::a_release_that_keeps_others_out_is_final_for_its_owner",
        "revocation::a_revoked_hold_ends_with_its_release",
        DIFFERENTIAL,
    ],
    detects_premature_revocation: RevokeIsImmediate by [
        "revocation::a_revoked_hold_ends_with_its_release",
        "revocation::a_revoked_hold_ends_with_its_old_lease",
        DIFFERENTIAL,
    ],
    detects_unreported_revocation: RevokeIsSilent by ["revocation::a_revoked_hold_ends_with_its_release", DIFFERENTIAL],
    detects_delayed_revoke_now: RevokeNowWaits by ["revocation::revoking_now_lets_the_next_in_at_once", DIFFERENTIAL],
    detects_late_release_hiding_holder: SecondReleaseIsAbsent by [
        "idempotence::a_second_release_changes_nothing",
        "idempotence::a_strangers_release_takes_nothing",
        "leases::a_late_release_takes_nothing",
        "revocation::revoking_a_stranger_takes_nothing",
        DIFFERENTIAL,
    ],
    detects_hidden_waiters: HidesWaiters by [
        "inspection::holders_and_waiters_are_shown_with_their_clients",
        "inspection::the_list_shows_waiters",
        DIFFERENTIAL,
    ],
    detects_empty_list: ListIsEmpty by ["inspection::the_list_shows_what_is_in_use_sorted_by_name", "inspection::the_list_shows_waiters"],
    detects_unsorted_list: ListIsUnsorted by ["inspection::the_list_shows_what_is_in_use_sorted_by_name"],
    detects_unmarked_detached_hold: DetachIsForgotten by ["inspection::a_detached_hold_outlives_its_client"],
    detects_release_on_close: CloseReleasesHolds by [
        "inspection::a_goodbye_touches_no_hold",
        "inspection::a_detached_hold_outlives_its_client",
    ],
    detects_case_folded_names: NamesFoldCase by ["names::strange_names_are_resources_of_their_own"],
    detects_trimmed_names: NamesAreTrimmed by ["names::strange_names_are_resources_of_their_own"],
    detects_truncated_names: NamesAreTruncated by ["names::the_longest_names_are_told_apart"],
    detects_tokens_reserved_twice: ReservesSameTokensTwice by ["tokens::tokens_set_aside_are_between_the_grants_around_them"],
    detects_renewal_hiding_waiters: RenewalHidesWaiters by ["hand_off::a_renewal_says_whether_others_wait", DIFFERENTIAL],
    detects_semaphore_with_one_holder: AllowsOnlyOneHolder by ["permits::as_many_hold_as_fit", "permits::claims_follow_the_number_in_use"],
    detects_renewal_dropping_permits: RenewalKeepsOnePermit by [
        "permits::detached_permits_outlive_their_client",
        "readers::a_mutex_among_readers_is_the_writer",
        "readers::a_detached_writer_stays_one",
    ],
    detects_unreported_capacity: CapacityIsNotReported by ["permits::claims_follow_the_number_in_use"],
}

/// The control: the suites fail because of the flaws, not because of the wrapper.
#[test]
fn every_suite_passes_the_wrapper_without_a_flaw() {
    for (suite, _) in SUITES {
        assert!(!suite_fails(Flaw::None, suite), "{suite}");
    }
}

fn suite_fails(flaw: Flaw, name: &str) -> bool {
    let (_, suite) = SUITES
        .iter()
        .find(|(suite, _)| *suite == name)
        .unwrap_or_else(|| panic!("there is no suite {name}"));
    let store = broken::open(flaw);

    let run = || match name {
        // This suite is random, so use a seed that is known to catch the flaw.
        DIFFERENTIAL => virtual_time::block_on(differential(&store, 1, 900)),
        _ => virtual_time::block_on(suite(&store)),
    };
    catch_unwind(AssertUnwindSafe(run)).is_err()
}
