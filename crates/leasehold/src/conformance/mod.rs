//! For authors of engines: the suites that every engine passes (feature `conformance`).
//!
//! A suite is a plain async function over a [`Store`], the fixture that creates clients of one
//! store. It panics if the engine breaks the [contract](crate::engine::Engine). Write a fixture for
//! your engine and run [`SUITES`]. The suites can share a store, since each uses its own resources.
//!
//! ```
//! use leasehold::conformance::{Pending, SUITES, Store};
//! use leasehold::engine::{Context, Engine};
//! use leasehold::engines::memory::MemoryStore;
//! use leasehold::runtime::Runtime;
//! use std::sync::Arc;
//!
//! struct Fixture(MemoryStore, Runtime);
//!
//! impl Store for Fixture {
//!     fn runtime(&self) -> &Runtime {
//!         &self.1
//!     }
//!     fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
//!         let engine = self.0.engine(context);
//!         Box::pin(async { engine })
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let fixture = Fixture(MemoryStore::new(), Runtime::with_thread("conformance")?);
//! let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
//! for (name, suite) in SUITES.iter().filter(|(name, _)| name.starts_with("exclusion::")) {
//!     println!("{name}");
//!     runtime.block_on(suite(&fixture));
//! }
//! # Ok(())
//! # }
//! ```
//!
//! For one `#[test]` per suite, pass your own macro to [`for_each_suite!`](crate::for_each_suite).
//!
//! The suites respect an engine's [`Capabilities`](crate::engine::Capabilities): a suite about
//! queues, permits or pushes returns at once if the engine lacks them.
//!
//! Suites use real time on real stores: short leases are 600 ms, everything else waits for a
//! condition, up to [`Store::timeout`]. They run on any tokio runtime with time enabled.

mod requester;
mod test_client;
pub use requester::Requester;
pub mod cooldowns;
pub mod differential;
pub mod exclusion;
pub mod hand_off;
pub mod idempotence;
pub mod inspection;
pub mod leases;
pub mod names;
pub mod permits;
pub mod readers;
pub mod revocation;
pub mod tokens;

use crate::engine::{Context, Engine};
use crate::runtime::Runtime;
use leasehold_core::ResourceName;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The future that a fixture's methods return.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One suite, which panics if the engine breaks the contract. Its future is not `Send`.
pub type Suite = for<'a> fn(&'a dyn Store) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

/// A store under test, and how to connect to it.
pub trait Store: Send + Sync {
    /// Returns the source of time and randomness.
    fn runtime(&self) -> &Runtime;

    /// Connects a new client to the store.
    ///
    /// All clients of one fixture must use the same store, each on its own connections.
    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>>;

    /// How long a suite waits for an expected event before it fails.
    fn timeout(&self) -> Duration {
        Duration::from_secs(30)
    }

    /// Waits until every server has executed the releases of `resource`. Only a store that replies
    /// once a majority of its servers has executed a request needs it. Returns at once by default.
    fn settle<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, ()> {
        let _ = resource;
        Box::pin(async {})
    }

    /// Returns the names of all entries that the store still keeps for `resource`. The suites call
    /// it when the resource has no holders and no waiters. Optional: returns nothing by default.
    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let _ = resource;
        Box::pin(async { Vec::new() })
    }
}

/// Calls `$callback! { head…  topic: [suite, …] … }` with every suite, so that a test target can
/// make one test of each.
///
/// A suite is `leasehold::conformance::topic::suite`, and `"topic::suite"` in
/// [`SUITES`](crate::conformance::SUITES).
#[macro_export]
macro_rules! for_each_suite {
    ($callback:ident! { $($head:tt)* }) => {
        $callback! { $($head)*
            differential: [
                random_commands_are_answered_as_by_the_reference,
            ]
            exclusion: [
                a_free_resource_is_granted,
                a_held_resource_is_busy_to_those_who_do_not_wait,
                a_held_resource_queues_those_who_wait,
                claims_of_one_client_exclude_each_other,
                resources_do_not_touch_each_other,
                never_two_hold_at_once_under_contention,
            ]
            idempotence: [
                an_owners_repeat_is_granted_again_with_a_new_token,
                an_owners_repeat_is_granted_while_others_wait,
                an_owners_repeat_gets_the_full_ttl,
                an_owners_repeat_never_shortens_the_lease,
                a_waiters_repeat_keeps_its_place,
                a_waiters_repeat_never_shortens_its_place,
                a_second_release_changes_nothing,
                a_strangers_release_takes_nothing,
            ]
            leases: [
                an_expired_hold_goes_to_the_waiter,
                a_renewed_hold_outlives_its_ttl,
                a_late_renewal_is_lost_and_revives_nothing,
                a_renewal_never_shortens_the_lease,
                a_strangers_renewal_is_lost,
                a_claim_after_its_own_expiry_is_a_new_grant_in_queue_order,
                a_late_release_takes_nothing,
            ]
            tokens: [
                tokens_rise_across_clients_and_resources,
                a_new_client_starts_above_all_earlier_tokens,
                a_hand_offs_token_is_between_those_around_it,
                tokens_rise_after_an_expiry,
                tokens_set_aside_are_between_the_grants_around_them,
                an_inspection_shows_the_last_token,
            ]
            hand_off: [
                a_release_grants_the_waiter_and_names_its_last_ask,
                waiters_are_served_in_order_of_arrival,
                a_hand_off_ends_with_the_place,
                a_hand_off_lasts_the_full_ttl_once_renewed,
                a_withdrawn_waiter_is_passed_over,
                a_dead_waiter_is_passed_over,
                a_waiter_short_of_its_margin_is_passed_over_and_keeps_its_rank,
                a_waiter_that_was_passed_over_is_granted_by_its_next_ask,
                a_renewal_says_whether_others_wait,
            ]
            cooldowns: [
                a_release_that_keeps_others_out_is_final_for_its_owner,
                a_cooldown_ends_by_itself,
                a_cooldown_is_not_handed_off,
                a_lost_hold_keeps_others_out_for_its_lock_delay,
                a_lock_delay_ends_by_itself,
                a_release_has_no_lock_delay,
                a_hand_off_carries_the_waiters_lock_delay,
                a_late_release_keeps_nobody_out,
            ]
            revocation: [
                a_revoked_hold_ends_with_its_release,
                a_revoked_hold_ends_with_its_old_lease,
                revoking_now_lets_the_next_in_at_once,
                a_revoked_waiter_is_withdrawn,
                revoking_a_stranger_takes_nothing,
            ]
            inspection: [
                a_resource_that_nobody_uses_is_shown_free,
                holders_and_waiters_are_shown_with_their_clients,
                the_list_shows_what_is_in_use_sorted_by_name,
                the_list_shows_waiters,
                a_watch_reports_each_change_of_holder,
                a_detached_hold_outlives_its_client,
                a_goodbye_touches_no_hold,
            ]
            names: [
                strange_names_are_resources_of_their_own,
                the_longest_names_are_told_apart,
                strange_names_have_queues_of_their_own,
            ]
            permits: [
                as_many_hold_as_fit,
                readers_wait_behind_a_waiting_writer,
                a_withdrawn_writer_lets_readers_in,
                a_renewal_for_fewer_permits_is_a_downgrade,
                claims_follow_the_number_in_use,
                a_resize_lets_waiters_in_and_ends_no_hold,
                only_permits_in_use_are_resized,
                detached_permits_outlive_their_client,
            ]
            readers: [
                a_mutex_among_readers_is_the_writer,
                readers_share_the_lock_after_a_mutex,
                nobody_holds_beside_a_writer_or_a_mutex,
                a_detached_writer_stays_one,
                each_kind_keeps_its_limit_after_any_other,
            ]
        }
    };
}

macro_rules! table_of_suites {
    ($($topic:ident: [$($suite:ident),* $(,)?])*) => {
        /// Every suite, with its name.
        pub const SUITES: &[(&str, Suite)] = &[
            $($((concat!(stringify!($topic), "::", stringify!($suite)), |store| Box::pin($topic::$suite(store)))),*),*
        ];
    };
}

for_each_suite!(table_of_suites! {});

#[cfg(test)]
mod tests {
    use super::*;

    const TOPICS: &[(&str, &str)] = &[
        ("differential", include_str!("differential.rs")),
        ("exclusion", include_str!("exclusion.rs")),
        ("cooldowns", include_str!("cooldowns.rs")),
        ("hand_off", include_str!("hand_off.rs")),
        ("idempotence", include_str!("idempotence.rs")),
        ("inspection", include_str!("inspection.rs")),
        ("leases", include_str!("leases.rs")),
        ("names", include_str!("names.rs")),
        ("permits", include_str!("permits.rs")),
        ("readers", include_str!("readers.rs")),
        ("revocation", include_str!("revocation.rs")),
        ("tokens", include_str!("tokens.rs")),
    ];

    #[test]
    fn every_suite_is_listed() {
        let files =
            std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/conformance")).unwrap();
        // The other three files are this one, the test client and the requester.
        assert_eq!(
            files.count(),
            TOPICS.len() + 3,
            "every topic must be in TOPICS"
        );

        for (topic, source) in TOPICS {
            for line in source.lines() {
                let Some(rest) = line.strip_prefix("pub async fn ") else {
                    continue;
                };
                let Some((suite, _)) = rest.split_once("(store: &dyn Store) {") else {
                    continue;
                };
                let name = format!("{topic}::{suite}");
                assert!(
                    SUITES.iter().any(|(listed, _)| *listed == name),
                    "{name} is not listed"
                );
            }
        }
    }

    #[test]
    fn every_engine_module_is_listed() {
        let source = include_str!("../engines/mod.rs");
        for line in source.lines() {
            let Some(module) = line
                .strip_prefix("pub mod ")
                .and_then(|rest| rest.strip_suffix(';'))
            else {
                continue;
            };
            assert!(
                source.contains(&format!("    \"{module}\",")),
                "{module} is missing in COMPILED"
            );
        }
    }
}
