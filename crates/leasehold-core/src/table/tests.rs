//! Scenarios for the lock table, whose invariants `tests/integration/table_invariants.rs` checks.
//!
//! All times are milliseconds. A claim is named by its `serial`, and `no` numbers its requests.
//! `keep` is the length of the cooldown that a release starts.

use super::*;
use crate::claim::ReqNo;
use crate::request::{Blocker, LeaseSpan};
use std::assert_matches;
use std::vec;

const RELEASE: ReleaseMode = ReleaseMode::Own {
    keep: Duration::ZERO,
};

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn id(serial: u64) -> ClaimId {
    ClaimId::new(1, serial)
}

fn name() -> ResourceName {
    ResourceName::new("r").unwrap()
}

/// The TTL is 400 ms, so a queue entry lives 300 ms and needs 100 ms left to be granted.
fn mutex(serial: u64, no: u32) -> ClaimRequest {
    let terms = LeaseTerms {
        ttl: ms(400),
        lock_delay: ms(0),
        entry_ttl: ms(300),
        heartbeat_interval: ms(100),
    };
    let ask = ClaimOptions {
        no: ReqNo(no),
        first: no == 1,
        wait: true,
        spare: 0,
    };
    ClaimRequest {
        claim: id(serial),
        want: PermitRequest::MUTEX,
        terms,
        ask,
    }
}

/// A mutex claim with a lock delay: the cooldown that follows if its lease expires.
fn delayed(serial: u64, delay: u64) -> ClaimRequest {
    let mut request = mutex(serial, 1);
    request.terms.lock_delay = ms(delay);
    request
}

/// A claim for `k` of `n` permits.
fn permits(serial: u64, k: u32, n: u32) -> ClaimRequest {
    ClaimRequest {
        want: PermitRequest::new(k, n).unwrap(),
        ..mutex(serial, 1)
    }
}

const FULL_LEASE: LeaseSpan = LeaseSpan::FromSend(Duration::from_millis(400));

fn renew_held(serial: u64) -> RenewRequest {
    RenewRequest {
        want: PermitRequest::AS_HELD,
        ..renewal(&mutex(serial, 1))
    }
}

fn renewal(request: &ClaimRequest) -> RenewRequest {
    RenewRequest {
        claim: request.claim,
        want: request.want,
        terms: request.terms,
        detached: false,
        tokens: 0,
    }
}

fn claim(table: &mut Table, now: u64, request: &ClaimRequest) -> ClaimReply {
    let outcome = table.claim(at(now), &name(), request).unwrap();
    assert_eq!(outcome.grants, [], "this request grants no other claim");
    outcome.reply
}

/// A grant in the reply to the claim's own request, which lasts the full TTL.
fn granted(token: u64, claim: u64) -> ClaimReply {
    ClaimReply::Granted(Grant {
        claim: id(claim),
        token: Token::new(0, token).unwrap(),
        spare: 0,
        bound: LeaseSpan::FromSend(ms(400)),
    })
}

/// A grant to a waiter that another claim's request causes. It lasts as long as the queue entry
/// that the waiter's request `no` has refreshed.
fn pushed(token: u64, claim: u64, no: u32) -> Grant {
    Grant {
        claim: id(claim),
        token: Token::new(0, token).unwrap(),
        spare: 0,
        bound: LeaseSpan::FromClaim(ReqNo(no)),
    }
}

/// The holder that blocks a waiter, for `left` more milliseconds.
fn behind(claim: u64, left: u64) -> Blocker {
    Blocker::mutex(Some(id(claim)), Some(ms(left)))
}

/// Like [`behind`], if the lock is in use with several permits.
fn behind_permits(claim: u64, left: u64) -> Blocker {
    Blocker {
        has_permits: true,
        ..behind(claim, left)
    }
}

#[test]
fn release_grants_first_waiter_until_its_entry_expires() {
    let mut table = Table::new(0);
    assert_eq!(claim(&mut table, 0, &mutex(1, 1)), granted(1, 1));
    assert_eq!(
        claim(&mut table, 10, &mutex(2, 1)),
        ClaimReply::Queued(behind(1, 390))
    );
    assert_eq!(
        claim(&mut table, 20, &mutex(3, 1)),
        ClaimReply::Queued(behind(1, 380))
    );
    assert_eq!(
        claim(&mut table, 100, &mutex(2, 2)),
        ClaimReply::Queued(behind(1, 300))
    );

    let outcome = table.release(at(150), &name(), id(1), RELEASE);
    assert_eq!(
        (outcome.reply, outcome.grants),
        (ReleaseReply::Released, vec![pushed(2, 2, 2)])
    );

    let view = table.inspect(at(160), &name());
    assert_eq!(
        (view.holders[0].left, view.holders[0].since),
        (ms(240), ms(10))
    );
    assert_eq!(view.waiters[0].claim, id(3));
}

#[test]
fn expired_holder_queues_behind_granted_waiter() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 300, &mutex(2, 1));
    let outcome = table.claim(at(400), &name(), &mutex(1, 2)).unwrap();
    assert_eq!(
        (outcome.reply, outcome.grants),
        (ClaimReply::Queued(behind(2, 200)), vec![pushed(2, 2, 1)])
    );
    assert_eq!(claim(&mut table, 600, &mutex(1, 3)), granted(3, 1));
}

#[test]
fn renewal_at_lease_expiry_is_lost() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    assert_eq!(
        table
            .renew(at(399), &name(), &renewal(&mutex(1, 1)))
            .reply
            .bound(),
        Some(LeaseSpan::FromSend(ms(400)))
    );
    assert_eq!(
        table.renew(at(799), &name(), &renewal(&mutex(1, 1))).reply,
        RenewReply::Lost
    );
    assert!(table.is_empty());
}

#[test]
fn waiter_is_granted_at_its_margin_but_not_below() {
    for (now, grants) in [(200, vec![pushed(2, 2, 1)]), (201, vec![])] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &mutex(1, 1));
        claim(&mut table, 0, &mutex(2, 1));
        assert_eq!(
            table.release(at(now), &name(), id(1), RELEASE).grants,
            grants
        );
        assert_eq!(
            table.inspect(at(now), &name()).waiters.is_empty(),
            !grants.is_empty()
        );
    }
}

#[test]
fn waiter_below_margin_keeps_its_position() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 0, &mutex(2, 1));
    claim(&mut table, 50, &mutex(3, 1));
    assert_eq!(
        table.release(at(220), &name(), id(1), RELEASE).grants,
        [pushed(2, 3, 1)]
    );
    claim(&mut table, 230, &mutex(4, 1));
    claim(&mut table, 240, &mutex(2, 2));
    assert_eq!(
        table.release(at(250), &name(), id(3), RELEASE).grants,
        [pushed(3, 2, 2)]
    );
}

#[test]
fn late_older_request_keeps_newer_number() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 0, &mutex(2, 2));
    claim(&mut table, 10, &mutex(2, 1));
    assert_eq!(
        table.release(at(20), &name(), id(1), RELEASE).grants,
        [pushed(2, 2, 2)]
    );
}

#[test]
fn cooldown_blocks_claims_and_survives_second_release() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    assert_eq!(
        table
            .release(at(10), &name(), id(1), ReleaseMode::Own { keep: ms(500) })
            .reply,
        ReleaseReply::Released
    );

    for mode in [
        RELEASE,
        ReleaseMode::Own { keep: ms(900) },
        ReleaseMode::Revoke,
    ] {
        assert_eq!(
            table.release(at(20), &name(), id(1), mode).reply,
            ReleaseReply::Released
        );
    }

    assert_eq!(
        table.inspect(at(20), &name()).holders[0].state,
        HoldState::Cooldown
    );
    assert_eq!(claim(&mut table, 30, &mutex(1, 2)), ClaimReply::Stale);
    assert_eq!(
        table.renew(at(30), &name(), &renewal(&mutex(1, 1))).reply,
        RenewReply::Lost
    );
    assert_eq!(
        claim(&mut table, 509, &mutex(2, 1)),
        ClaimReply::Queued(behind(1, 1))
    );
    assert_eq!(claim(&mut table, 510, &mutex(2, 2)), granted(2, 2));
}

#[test]
fn min_hold_does_not_apply_to_lost_lease() {
    for delay in [0, 1000] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &delayed(1, delay));
        let reply = table
            .release(at(401), &name(), id(1), ReleaseMode::Own { keep: ms(5000) })
            .reply;
        assert_eq!(
            reply,
            if delay == 0 {
                ReleaseReply::Absent
            } else {
                ReleaseReply::Released
            }
        );
        assert!(table.is_empty());
    }
}

#[test]
fn lock_delay_blocks_all_claims_and_renewals() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &delayed(1, 1000));
    assert_eq!(
        table
            .renew(at(400), &name(), &renewal(&delayed(1, 1000)))
            .reply,
        RenewReply::Lost
    );
    assert_eq!(
        table.inspect(at(400), &name()).holders[0].state,
        HoldState::Cooldown
    );
    assert_eq!(
        claim(&mut table, 500, &delayed(1, 1000)),
        ClaimReply::Queued(behind(1, 900))
    );
    assert_eq!(
        claim(&mut table, 500, &mutex(2, 1)),
        ClaimReply::Queued(behind(1, 900))
    );

    let outcome = table.release(at(600), &name(), id(1), RELEASE);
    assert_eq!(
        (outcome.reply, outcome.grants),
        (ReleaseReply::Released, vec![pushed(2, 2, 1)])
    );
}

#[test]
fn hand_off_uses_lock_delay_of_waiter() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 0, &delayed(2, 1000));
    table.release(at(100), &name(), id(1), RELEASE);
    assert_eq!(
        claim(&mut table, 300, &mutex(3, 1)),
        ClaimReply::Queued(behind(2, 1000))
    );
    assert_eq!(claim(&mut table, 1300, &mutex(3, 2)), granted(3, 3));
}

#[test]
fn revoked_hold_lasts_until_release_or_expiry() {
    for (end, by_release) in [(100, true), (400, false)] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &mutex(1, 1));

        let outcome = table.release(at(50), &name(), id(1), ReleaseMode::Revoke);
        assert_eq!(
            (outcome.reply, outcome.revoked),
            (ReleaseReply::Released, vec![id(1)])
        );
        assert_eq!(
            table.renew(at(60), &name(), &renewal(&mutex(1, 1))).reply,
            RenewReply::Lost
        );
        assert_eq!(claim(&mut table, 60, &mutex(1, 2)), ClaimReply::Stale);
        assert_eq!(
            claim(&mut table, 99, &mutex(2, 1)),
            ClaimReply::Queued(behind(1, 301))
        );

        if by_release {
            let outcome =
                table.release(at(end), &name(), id(1), ReleaseMode::Own { keep: ms(900) });
            assert_eq!(
                (outcome.reply, outcome.grants),
                (ReleaseReply::Released, vec![pushed(2, 2, 1)])
            );
        } else {
            assert_eq!(claim(&mut table, end, &mutex(2, 2)), granted(2, 2));
        }
    }
}

#[test]
fn revoke_now_grants_next_and_notifies_holder() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 0, &mutex(2, 1));

    let outcome = table.release(at(10), &name(), id(1), ReleaseMode::RevokeNow);

    assert_eq!(
        outcome,
        Outcome {
            reply: ReleaseReply::Released,
            grants: vec![pushed(2, 2, 1)],
            revoked: vec![id(1)]
        }
    );
    assert_eq!(
        table.release(at(20), &name(), id(1), RELEASE).reply,
        ReleaseReply::Taken(behind(2, 280))
    );
}

#[test]
fn each_cooldown_notifies_different_waiter() {
    let mut table = Table::new(0);
    for serial in 1..=4 {
        claim(&mut table, 0, &permits(serial, 1, 2));
    }
    let mut release = |serial, keep| {
        let mode = ReleaseMode::Own { keep: ms(keep) };
        assert_eq!(
            table.release(at(1), &name(), id(serial), mode).reply,
            ReleaseReply::Released
        );
        table.waiter_to_notify(&name(), Operation::Release(mode))
    };

    assert_eq!(
        [release(1, 100), release(2, 100)],
        [Some(id(3)), Some(id(4))]
    );
    assert_eq!(release(3, 0), None, "this release starts no cooldown");
}

#[test]
fn second_release_is_taken_only_by_exclusive_holder() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 1, 2));
    claim(&mut table, 0, &permits(2, 1, 2));
    let replies = [1, 2].map(|now| table.release(at(now), &name(), id(1), RELEASE).reply);
    assert_eq!(replies, [ReleaseReply::Released, ReleaseReply::Absent]);

    claim(&mut table, 3, &permits(3, 2, 2));
    table.release(at(4), &name(), id(2), RELEASE);
    let reply = table.release(at(5), &name(), id(1), RELEASE).reply;
    assert_matches!(
        reply,
        ReleaseReply::Taken(_),
        "an exclusive claim holds: {reply:?}"
    );
}

#[test]
fn holders_are_longest_prefix_that_fits() {
    let mut table = Table::new(0);
    assert_eq!(claim(&mut table, 0, &permits(1, 2, 3)), granted(1, 1));
    assert_eq!(
        claim(&mut table, 0, &permits(2, 2, 3)),
        ClaimReply::Queued(behind_permits(1, 400))
    );
    assert_eq!(
        claim(&mut table, 0, &permits(3, 1, 3)),
        ClaimReply::Queued(behind_permits(1, 400)),
        "no claim overtakes a waiter that does not fit"
    );
    let outcome = table.release(at(10), &name(), id(1), RELEASE);
    assert_eq!(outcome.grants, [pushed(2, 2, 1), pushed(3, 3, 1)]);
}

#[test]
fn leaving_waiter_unblocks_those_behind_it() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 2, 3));
    claim(&mut table, 0, &permits(2, 2, 3));
    claim(&mut table, 0, &permits(3, 1, 3));
    assert_eq!(
        table.release(at(10), &name(), id(2), RELEASE).grants,
        [pushed(2, 3, 1)]
    );
}

#[test]
fn claim_adapts_to_capacity_in_use() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 2, 5));
    assert_eq!(claim(&mut table, 0, &permits(2, 3, 10)), granted(2, 2));
    let partial = PermitRequest::new(1, 10).unwrap();
    assert_eq!(table.other_capacity(&name(), partial), Some(5));
    assert_eq!(
        table.other_capacity(&name(), PermitRequest::new(1, 5).unwrap()),
        None
    );
    assert_eq!(table.other_capacity(&name(), PermitRequest::MUTEX), None);
    assert_eq!(
        claim(&mut table, 0, &permits(3, 1, 10)),
        ClaimReply::Queued(behind_permits(1, 400))
    );
    assert_eq!(table.inspect(at(0), &name()).holders.len(), 2);

    assert_eq!(
        claim(&mut table, 400, &permits(4, 9, 10)),
        granted(3, 4),
        "it is free by now"
    );
}

#[test]
fn repeated_claim_keeps_its_permits() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 3, 4));
    assert_eq!(claim(&mut table, 1, &permits(1, 1, 4)), granted(2, 1));
    assert_eq!(table.inspect(at(1), &name()).holders[0].permits, 3);
}

#[test]
fn mutex_acts_as_writer_among_readers() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 1, 8));

    claim(&mut table, 0, &permits(2, 1, 8));
    assert_eq!(
        claim(&mut table, 0, &mutex(3, 1)),
        ClaimReply::Queued(behind_permits(1, 400))
    );
    assert_eq!(
        claim(&mut table, 0, &permits(4, 1, 8)),
        ClaimReply::Queued(behind_permits(1, 400))
    );
    assert_eq!(table.release(at(1), &name(), id(1), RELEASE).grants, []);
    assert_eq!(
        table.release(at(1), &name(), id(2), RELEASE).grants,
        [pushed(3, 3, 1)]
    );

    for request in [renew_held(3), renewal(&mutex(3, 1))] {
        assert_eq!(
            table.renew(at(2), &name(), &request).reply.bound(),
            Some(FULL_LEASE)
        );
        assert_eq!(
            table.inspect(at(2), &name()).holders[0].permits,
            8,
            "it still writes"
        );
    }

    assert_eq!(
        table.release(at(3), &name(), id(3), RELEASE).grants,
        [pushed(4, 4, 1)]
    );
}

#[test]
fn readers_share_again_once_mutexes_are_gone() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 0, &mutex(2, 1));

    for reader in [3, 4] {
        assert_eq!(
            claim(&mut table, 0, &permits(reader, 1, 8)),
            ClaimReply::Queued(behind(1, 400))
        );
    }

    // A mutex that arrives later acts as a writer.
    claim(&mut table, 0, &mutex(5, 1));
    claim(&mut table, 0, &permits(6, 1, 8));
    assert_eq!(
        table.release(at(1), &name(), id(1), RELEASE).grants,
        [pushed(2, 2, 1)]
    );
    assert_eq!(
        table.release(at(2), &name(), id(2), RELEASE).grants,
        [pushed(3, 3, 1), pushed(4, 4, 1)],
        "both readers at once"
    );

    table.release(at(3), &name(), id(3), RELEASE);
    assert_eq!(
        table.release(at(3), &name(), id(4), RELEASE).grants,
        [pushed(5, 5, 1)]
    );
    assert_eq!(table.inspect(at(3), &name()).holders[0].permits, 8);
    assert_eq!(
        table.release(at(4), &name(), id(5), RELEASE).grants,
        [pushed(6, 6, 1)]
    );
}

#[test]
fn renewal_keeps_permits_unless_it_downgrades() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 8, 8));
    claim(&mut table, 0, &permits(2, 1, 8));
    assert_eq!(table.renew(at(1), &name(), &renew_held(1)).grants, []);
    assert_eq!(table.inspect(at(1), &name()).holders[0].permits, 8);

    let downgrade = RenewRequest {
        want: PermitRequest::new(1, 8).unwrap(),
        ..renew_held(1)
    };
    assert_eq!(
        table.renew(at(2), &name(), &downgrade).grants,
        [pushed(2, 2, 1)]
    );
    table.renew(at(3), &name(), &renew_held(1));
    assert_eq!(
        table.inspect(at(3), &name()).holders[0].permits,
        1,
        "a renewal adds no permits"
    );
}

#[test]
fn resize_admits_waiters_and_ends_no_hold() {
    let mut table = Table::new(0);
    assert_eq!(
        table.resize(at(0), &name(), 5).reply,
        None,
        "the resource is unused"
    );
    assert!(table.is_empty());
    for serial in 1..=3 {
        claim(&mut table, 0, &permits(serial, 1, 2));
    }
    // An exclusive claim, which waits for all permits whatever the capacity.
    claim(&mut table, 0, &permits(4, 2, 2));

    let resized = table.resize(at(1), &name(), 5);
    assert_eq!(
        (resized.reply, resized.grants),
        (Some(2), vec![pushed(3, 3, 1)])
    );
    assert_eq!(table.inspect(at(1), &name()).waiters[0].permits, 5);
    let resized = table.resize(at(2), &name(), 2);
    assert_eq!((resized.reply, resized.grants), (Some(5), vec![]));
    assert_eq!(table.inspect(at(2), &name()).holders.len(), 3);
    table.release(at(3), &name(), id(1), RELEASE);
    table.release(at(3), &name(), id(2), RELEASE);
    assert_eq!(
        table.release(at(3), &name(), id(3), RELEASE).grants,
        [pushed(4, 4, 1)]
    );
}

#[test]
fn partial_claims_recover_after_shrink_and_grow() {
    let mut table = Table::new(0);
    let holder = permits(1, 2, 4);
    let waiter = permits(2, 3, 4);
    claim(&mut table, 0, &holder);
    claim(&mut table, 0, &waiter);
    table.resize(at(1), &name(), 2);
    table.resize(at(1), &name(), 4);

    table.renew(at(2), &name(), &renewal(&holder));
    claim(&mut table, 2, &waiter);

    let view = table.inspect(at(2), &name());
    assert_eq!((view.holders[0].permits, view.waiters[0].permits), (2, 3));
}

#[test]
fn mutex_is_never_resized() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 0, &permits(2, 1, 8));
    assert_eq!(table.resize(at(1), &name(), 8).reply, None);
    assert_eq!(table.inspect(at(1), &name()).holders.len(), 1);
    assert_eq!(
        table.release(at(2), &name(), id(1), RELEASE).grants,
        [pushed(2, 2, 1)]
    );
    assert_eq!(
        table.resize(at(3), &name(), 1).reply,
        None,
        "nor does it become one"
    );
}

#[test]
fn resize_never_changes_or_creates_read_write_lock() {
    for (before, wanted) in [(PermitRequest::READERS, 2), (2, PermitRequest::READERS)] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &permits(1, 1, before));
        assert_eq!(table.resize(at(1), &name(), wanted).reply, None);
        claim(&mut table, 2, &permits(2, before, before));
        assert_eq!(table.inspect(at(2), &name()).waiters[0].permits, before);
    }
}

#[test]
fn forced_expiry_behaves_like_natural_expiry() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &delayed(1, 50));
    claim(&mut table, 0, &mutex(2, 1));
    assert_eq!(table.expire(at(10), &name()), []);
    assert_eq!(
        table
            .renew(at(10), &name(), &renewal(&delayed(1, 50)))
            .reply,
        RenewReply::Lost
    );
    assert_eq!(claim(&mut table, 60, &mutex(2, 2)), granted(2, 2));
    assert_eq!(table.expire(at(70), &name()), []);
    assert!(table.is_empty());
}

#[test]
fn tokens_start_above_floor_and_floor_is_capped() {
    let mut table = Table::new(41);
    assert_eq!(claim(&mut table, 0, &mutex(1, 1)), granted(42, 1));
    table.raise(7);
    assert_eq!(claim(&mut table, 1, &mutex(1, 2)), granted(43, 1));
    table.raise(u64::MAX);
    assert_eq!(
        claim(&mut table, 2, &mutex(1, 3)),
        granted((1 << 52) + 1, 1)
    );
}

#[test]
fn sweep_deletes_expired_records_and_grants_waiters() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    claim(&mut table, 250, &mutex(2, 1));
    table
        .claim(at(0), &ResourceName::new("other").unwrap(), &mutex(3, 1))
        .unwrap();
    assert_eq!(table.sweep(at(400)), [pushed(3, 2, 1)]);
    assert_eq!(table.len(), 1);
}

#[test]
fn hold_stays_detached_after_renewal() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &mutex(1, 1));
    table.renew(
        at(1),
        &name(),
        &RenewRequest {
            detached: true,
            ..renewal(&mutex(1, 1))
        },
    );
    table.renew(at(2), &name(), &renewal(&mutex(1, 1)));
    assert_eq!(
        table.inspect(at(2), &name()).holders[0].state,
        HoldState::Detached
    );
}

/// As a reader, the waiting claim would exceed the limit of its semaphore.
#[test]
fn readers_use_semaphore_permits_while_its_claim_waits() {
    let holders_after = |last: ClaimRequest| {
        let mut table = Table::new(0);
        claim(&mut table, 0, &permits(1, 2, 2));
        for serial in 2..5 {
            claim(&mut table, 1, &permits(serial, 1, PermitRequest::READERS));
        }
        claim(&mut table, 1, &last);
        table.release(at(2), &name(), id(1), RELEASE);
        table.inspect(at(2), &name()).holders.len()
    };

    assert_eq!(holders_after(permits(5, 1, 2)), 2);
    assert_eq!(
        holders_after(permits(5, 2, 2)),
        3,
        "an exclusive claim stays one"
    );
}
