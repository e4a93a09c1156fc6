//! Scenarios for the lock table, whose invariants `tests/integration/table_invariants.rs` checks.

use super::*;
use crate::claim::ReqNo;
use crate::request::{Blocker, LeaseSpan};
use std::vec;

const OWN: ReleaseMode = ReleaseMode::Own { keep: Duration::ZERO };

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
fn wish(serial: u64, no: u32) -> ClaimRequest {
    let terms =
        LeaseTerms { ttl: ms(400), lock_delay: ms(0), place_life: ms(300), place_margin: ms(100) };
    let ask = ClaimOptions { no: ReqNo(no), first: no == 1, wait: true, spare: 0 };
    ClaimRequest { claim: id(serial), want: Want::ALL_OF_ONE, terms, ask }
}

fn delayed(serial: u64, delay: u64) -> ClaimRequest {
    let mut wish = wish(serial, 1);
    wish.terms.lock_delay = ms(delay);
    wish
}

fn permits(serial: u64, k: u32, n: u32) -> ClaimRequest {
    ClaimRequest { want: Want::new(k, n).unwrap(), ..wish(serial, 1) }
}

const FULL: LeaseSpan = LeaseSpan::FromSend(Duration::from_millis(400));

fn kept(serial: u64) -> RenewRequest {
    RenewRequest { want: Want::AS_HELD, ..upkeep(&wish(serial, 1)) }
}

fn upkeep(wish: &ClaimRequest) -> RenewRequest {
    RenewRequest {
        claim: wish.claim,
        want: wish.want,
        terms: wish.terms,
        detached: false,
        tokens: 0,
    }
}

fn claim(table: &mut Table, now: u64, wish: &ClaimRequest) -> ClaimReply {
    let told = table.claim(at(now), &name(), wish).unwrap();
    assert_eq!(told.grants, [], "this request grants no other claim");
    told.reply
}

fn granted(token: u64, claim: u64) -> ClaimReply {
    ClaimReply::Granted(Grant {
        claim: id(claim),
        token: Token::new(0, token).unwrap(),
        spare: 0,
        bound: LeaseSpan::FromSend(ms(400)),
    })
}

fn pushed(token: u64, claim: u64, no: u32) -> Grant {
    Grant {
        claim: id(claim),
        token: Token::new(0, token).unwrap(),
        spare: 0,
        bound: LeaseSpan::FromClaim(ReqNo(no)),
    }
}

fn behind(claim: u64, left: u64) -> Blocker {
    Blocker { by: Some(id(claim)), lease_left: Some(ms(left)) }
}

#[test]
fn a_release_grants_the_first_waiter_for_the_rest_of_its_place() {
    let mut table = Table::new(0);
    assert_eq!(claim(&mut table, 0, &wish(1, 1)), granted(1, 1));
    assert_eq!(claim(&mut table, 10, &wish(2, 1)), ClaimReply::Queued(behind(1, 390)));
    assert_eq!(claim(&mut table, 20, &wish(3, 1)), ClaimReply::Queued(behind(1, 380)));
    assert_eq!(claim(&mut table, 100, &wish(2, 2)), ClaimReply::Queued(behind(1, 300)));
    let told = table.release(at(150), &name(), id(1), OWN);
    assert_eq!((told.reply, told.grants), (ReleaseReply::Released, vec![pushed(2, 2, 2)]));
    let view = table.inspect(at(160), &name());
    assert_eq!((view.holders[0].left, view.holders[0].since), (ms(240), ms(10)));
    assert_eq!(view.waiters[0].claim, id(3));
}

#[test]
fn a_waiter_is_granted_when_the_holder_expires_and_the_owner_stands_behind_it() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 300, &wish(2, 1));
    let told = table.claim(at(400), &name(), &wish(1, 2)).unwrap();
    assert_eq!(
        (told.reply, told.grants),
        (ClaimReply::Queued(behind(2, 200)), vec![pushed(2, 2, 1)])
    );
    assert_eq!(claim(&mut table, 600, &wish(1, 3)), granted(3, 1));
}

#[test]
fn a_renewal_at_the_end_of_the_lease_is_lost() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    assert_eq!(
        table.renew(at(399), &name(), &upkeep(&wish(1, 1))).reply.bound(),
        Some(LeaseSpan::FromSend(ms(400)))
    );
    assert_eq!(table.renew(at(799), &name(), &upkeep(&wish(1, 1))).reply, RenewReply::Lost);
    assert!(table.is_empty());
}

#[test]
fn a_place_exactly_at_its_margin_is_promoted_and_one_below_is_not() {
    for (now, grants) in [(200, vec![pushed(2, 2, 1)]), (201, vec![])] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &wish(1, 1));
        claim(&mut table, 0, &wish(2, 1));
        assert_eq!(table.release(at(now), &name(), id(1), OWN).grants, grants);
        assert_eq!(table.inspect(at(now), &name()).waiters.is_empty(), !grants.is_empty());
    }
}

#[test]
fn a_waiter_short_of_its_margin_keeps_its_rank() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 0, &wish(2, 1));
    claim(&mut table, 50, &wish(3, 1));
    assert_eq!(table.release(at(220), &name(), id(1), OWN).grants, [pushed(2, 3, 1)]);
    claim(&mut table, 230, &wish(4, 1));
    claim(&mut table, 240, &wish(2, 2));
    assert_eq!(table.release(at(250), &name(), id(3), OWN).grants, [pushed(3, 2, 2)]);
}

#[test]
fn a_late_delivery_of_an_older_ask_keeps_the_newer_number() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 0, &wish(2, 2));
    claim(&mut table, 10, &wish(2, 1));
    assert_eq!(table.release(at(20), &name(), id(1), OWN).grants, [pushed(2, 2, 2)]);
}

#[test]
fn min_hold_keeps_others_out_and_a_second_release_does_not_end_it() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    assert_eq!(
        table.release(at(10), &name(), id(1), ReleaseMode::Own { keep: ms(500) }).reply,
        ReleaseReply::Released
    );
    for manner in [OWN, ReleaseMode::Own { keep: ms(900) }, ReleaseMode::Revoke] {
        assert_eq!(table.release(at(20), &name(), id(1), manner).reply, ReleaseReply::Released);
    }
    assert_eq!(table.inspect(at(20), &name()).holders[0].standing, HoldState::Cooldown);
    assert_eq!(claim(&mut table, 30, &wish(1, 2)), ClaimReply::Stale);
    assert_eq!(table.renew(at(30), &name(), &upkeep(&wish(1, 1))).reply, RenewReply::Lost);
    assert_eq!(claim(&mut table, 509, &wish(2, 1)), ClaimReply::Queued(behind(1, 1)));
    assert_eq!(claim(&mut table, 510, &wish(2, 2)), granted(2, 2));
}

#[test]
fn min_hold_ends_with_a_lost_lease() {
    for delay in [0, 1000] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &delayed(1, delay));
        let reply =
            table.release(at(401), &name(), id(1), ReleaseMode::Own { keep: ms(5000) }).reply;
        assert_eq!(reply, if delay == 0 { ReleaseReply::Absent } else { ReleaseReply::Released });
        assert!(table.is_empty());
    }
}

#[test]
fn in_its_lock_delay_a_hold_keeps_everybody_out_and_cannot_be_renewed() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &delayed(1, 1000));
    assert_eq!(table.renew(at(400), &name(), &upkeep(&delayed(1, 1000))).reply, RenewReply::Lost);
    assert_eq!(table.inspect(at(400), &name()).holders[0].standing, HoldState::Cooldown);
    assert_eq!(claim(&mut table, 500, &delayed(1, 1000)), ClaimReply::Queued(behind(1, 900)));
    assert_eq!(claim(&mut table, 500, &wish(2, 1)), ClaimReply::Queued(behind(1, 900)));
    let told = table.release(at(600), &name(), id(1), OWN);
    assert_eq!((told.reply, told.grants), (ReleaseReply::Released, vec![pushed(2, 2, 1)]));
}

#[test]
fn a_hand_off_has_the_delay_of_its_waiter() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 0, &delayed(2, 1000));
    table.release(at(100), &name(), id(1), OWN);
    assert_eq!(claim(&mut table, 300, &wish(3, 1)), ClaimReply::Queued(behind(2, 1000)));
    assert_eq!(claim(&mut table, 1300, &wish(3, 2)), granted(3, 3));
}

#[test]
fn a_revoked_hold_ends_with_its_release_or_its_old_lease() {
    for (end, by_release) in [(100, true), (400, false)] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &wish(1, 1));
        let told = table.release(at(50), &name(), id(1), ReleaseMode::Revoke);
        assert_eq!((told.reply, told.revoked), (ReleaseReply::Released, vec![id(1)]));
        assert_eq!(table.renew(at(60), &name(), &upkeep(&wish(1, 1))).reply, RenewReply::Lost);
        assert_eq!(claim(&mut table, 60, &wish(1, 2)), ClaimReply::Stale);
        assert_eq!(claim(&mut table, 99, &wish(2, 1)), ClaimReply::Queued(behind(1, 301)));
        if by_release {
            let told = table.release(at(end), &name(), id(1), ReleaseMode::Own { keep: ms(900) });
            assert_eq!((told.reply, told.grants), (ReleaseReply::Released, vec![pushed(2, 2, 1)]));
        } else {
            assert_eq!(claim(&mut table, end, &wish(2, 2)), granted(2, 2));
        }
    }
}

#[test]
fn revoking_now_grants_the_next_and_tells_the_holder() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 0, &wish(2, 1));
    let told = table.release(at(10), &name(), id(1), ReleaseMode::RevokeNow);
    assert_eq!(
        told,
        Outcome {
            reply: ReleaseReply::Released,
            grants: vec![pushed(2, 2, 1)],
            revoked: vec![id(1)]
        }
    );
    assert_eq!(
        table.release(at(20), &name(), id(1), OWN).reply,
        ReleaseReply::Taken(behind(2, 280))
    );
}

#[test]
fn behind_each_permit_that_stays_taken_another_waiter_asks_again() {
    let mut table = Table::new(0);
    for serial in 1..=4 {
        claim(&mut table, 0, &permits(serial, 1, 2));
    }
    let mut told = |serial, keep| {
        let mode = ReleaseMode::Own { keep: ms(keep) };
        assert_eq!(table.release(at(1), &name(), id(serial), mode).reply, ReleaseReply::Released);
        table.to_ask_again(&name(), Operation::Release(mode))
    };

    assert_eq!([told(1, 100), told(2, 100)], [Some(id(3)), Some(id(4))]);
    assert_eq!(told(3, 0), None, "this release starts no cooldown");
}

#[test]
fn a_permit_that_is_given_back_twice_was_taken_by_no_holder_of_another() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 1, 2));
    claim(&mut table, 0, &permits(2, 1, 2));
    let replies = [1, 2].map(|now| table.release(at(now), &name(), id(1), OWN).reply);
    assert_eq!(replies, [ReleaseReply::Released, ReleaseReply::Absent]);

    claim(&mut table, 3, &permits(3, 2, 2));
    table.release(at(4), &name(), id(2), OWN);
    let reply = table.release(at(5), &name(), id(1), OWN).reply;
    assert!(matches!(reply, ReleaseReply::Taken(_)), "an exclusive claim holds: {reply:?}");
}

#[test]
fn the_holders_are_the_longest_prefix_that_fits() {
    let mut table = Table::new(0);
    assert_eq!(claim(&mut table, 0, &permits(1, 2, 3)), granted(1, 1));
    assert_eq!(claim(&mut table, 0, &permits(2, 2, 3)), ClaimReply::Queued(behind(1, 400)));
    assert_eq!(
        claim(&mut table, 0, &permits(3, 1, 3)),
        ClaimReply::Queued(behind(1, 400)),
        "no claim overtakes a waiter that does not fit"
    );
    let told = table.release(at(10), &name(), id(1), OWN);
    assert_eq!(told.grants, [pushed(2, 2, 1), pushed(3, 3, 1)]);
}

#[test]
fn a_waiter_that_leaves_lets_in_those_whom_it_kept_waiting() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 2, 3));
    claim(&mut table, 0, &permits(2, 2, 3));
    claim(&mut table, 0, &permits(3, 1, 3));
    assert_eq!(table.release(at(10), &name(), id(2), OWN).grants, [pushed(2, 3, 1)]);
}

#[test]
fn a_claim_takes_part_in_the_capacity_that_is_in_use() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 2, 5));
    assert_eq!(claim(&mut table, 0, &permits(2, 3, 10)), granted(2, 2));
    let partly = Want::new(1, 10).unwrap();
    assert_eq!(table.other_capacity(&name(), partly), Some(5));
    assert_eq!(table.other_capacity(&name(), Want::new(1, 5).unwrap()), None);
    assert_eq!(table.other_capacity(&name(), Want::ALL_OF_ONE), None);
    assert_eq!(claim(&mut table, 0, &permits(3, 1, 10)), ClaimReply::Queued(behind(1, 400)));
    assert_eq!(table.inspect(at(0), &name()).holders.len(), 2);

    assert_eq!(claim(&mut table, 400, &permits(4, 9, 10)), granted(3, 4), "it is free by now");
}

#[test]
fn a_repeated_claim_keeps_the_permits_that_it_had() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 3, 4));
    assert_eq!(claim(&mut table, 1, &permits(1, 1, 4)), granted(2, 1));
    assert_eq!(table.inspect(at(1), &name()).holders[0].permits, 3);
}

#[test]
fn beside_readers_a_mutex_is_the_writer() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 1, 8));
    claim(&mut table, 0, &permits(2, 1, 8));
    assert_eq!(claim(&mut table, 0, &wish(3, 1)), ClaimReply::Queued(behind(1, 400)));
    assert_eq!(claim(&mut table, 0, &permits(4, 1, 8)), ClaimReply::Queued(behind(1, 400)));
    assert_eq!(table.release(at(1), &name(), id(1), OWN).grants, []);
    assert_eq!(table.release(at(1), &name(), id(2), OWN).grants, [pushed(3, 3, 1)]);
    for renewal in [kept(3), upkeep(&wish(3, 1))] {
        assert_eq!(table.renew(at(2), &name(), &renewal).reply.bound(), Some(FULL));
        assert_eq!(table.inspect(at(2), &name()).holders[0].permits, 8, "it still writes");
    }
    assert_eq!(table.release(at(3), &name(), id(3), OWN).grants, [pushed(4, 4, 1)]);
}

#[test]
fn readers_take_turns_with_mutexes_and_share_again_once_these_are_gone() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 0, &wish(2, 1));
    for reader in [3, 4] {
        assert_eq!(
            claim(&mut table, 0, &permits(reader, 1, 8)),
            ClaimReply::Queued(behind(1, 400))
        );
    }
    // A mutex that arrives later acts as a writer.
    claim(&mut table, 0, &wish(5, 1));
    claim(&mut table, 0, &permits(6, 1, 8));
    assert_eq!(table.release(at(1), &name(), id(1), OWN).grants, [pushed(2, 2, 1)]);
    assert_eq!(
        table.release(at(2), &name(), id(2), OWN).grants,
        [pushed(3, 3, 1), pushed(4, 4, 1)],
        "both readers at once"
    );
    table.release(at(3), &name(), id(3), OWN);
    assert_eq!(table.release(at(3), &name(), id(4), OWN).grants, [pushed(5, 5, 1)]);
    assert_eq!(table.inspect(at(3), &name()).holders[0].permits, 8);
    assert_eq!(table.release(at(4), &name(), id(5), OWN).grants, [pushed(6, 6, 1)]);
}

#[test]
fn a_renewal_as_held_keeps_all_permits_and_one_for_fewer_lets_others_in() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &permits(1, 8, 8));
    claim(&mut table, 0, &permits(2, 1, 8));
    assert_eq!(table.renew(at(1), &name(), &kept(1)).grants, []);
    assert_eq!(table.inspect(at(1), &name()).holders[0].permits, 8);

    let reads = RenewRequest { want: Want::new(1, 8).unwrap(), ..kept(1) };
    assert_eq!(table.renew(at(2), &name(), &reads).grants, [pushed(2, 2, 1)]);
    table.renew(at(3), &name(), &kept(1));
    assert_eq!(table.inspect(at(3), &name()).holders[0].permits, 1, "a renewal adds no permits");
}

#[test]
fn a_resize_lets_waiters_in_and_ends_no_hold() {
    let mut table = Table::new(0);
    assert_eq!(table.resize(at(0), &name(), 5).reply, None, "the resource is unused");
    assert!(table.is_empty());
    for serial in 1..=3 {
        claim(&mut table, 0, &permits(serial, 1, 2));
    }
    // An exclusive claim, which waits for all permits whatever the capacity.
    claim(&mut table, 0, &permits(4, 2, 2));

    let resized = table.resize(at(1), &name(), 5);
    assert_eq!((resized.reply, resized.grants), (Some(2), vec![pushed(3, 3, 1)]));
    assert_eq!(table.inspect(at(1), &name()).waiters[0].permits, 5);
    let resized = table.resize(at(2), &name(), 2);
    assert_eq!((resized.reply, resized.grants), (Some(5), vec![]));
    assert_eq!(table.inspect(at(2), &name()).holders.len(), 3);
    table.release(at(3), &name(), id(1), OWN);
    table.release(at(3), &name(), id(2), OWN);
    assert_eq!(table.release(at(3), &name(), id(3), OWN).grants, [pushed(4, 4, 1)]);
}

#[test]
fn after_fewer_and_more_permits_a_part_is_a_part_again() {
    let mut table = Table::new(0);
    let (holder, waiter) = (permits(1, 2, 4), permits(2, 3, 4));
    claim(&mut table, 0, &holder);
    claim(&mut table, 0, &waiter);
    table.resize(at(1), &name(), 2);
    table.resize(at(1), &name(), 4);

    table.renew(at(2), &name(), &upkeep(&holder));
    claim(&mut table, 2, &waiter);

    let view = table.inspect(at(2), &name());
    assert_eq!((view.holders[0].permits, view.waiters[0].permits), (2, 3));
}

#[test]
fn a_mutex_is_never_resized() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 0, &permits(2, 1, 8));
    assert_eq!(table.resize(at(1), &name(), 8).reply, None);
    assert_eq!(table.inspect(at(1), &name()).holders.len(), 1);
    assert_eq!(table.release(at(2), &name(), id(1), OWN).grants, [pushed(2, 2, 1)]);
    assert_eq!(table.resize(at(3), &name(), 1).reply, None, "nor does it become one");
}

#[test]
fn a_read_write_lock_is_never_resized_nor_does_a_semaphore_become_one() {
    for (before, wanted) in [(Want::READERS, 2), (2, Want::READERS)] {
        let mut table = Table::new(0);
        claim(&mut table, 0, &permits(1, 1, before));
        assert_eq!(table.resize(at(1), &name(), wanted).reply, None);
        claim(&mut table, 2, &permits(2, before, before));
        assert_eq!(table.inspect(at(2), &name()).waiters[0].permits, before);
    }
}

#[test]
fn an_expiry_on_demand_is_as_by_time() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &delayed(1, 50));
    claim(&mut table, 0, &wish(2, 1));
    assert_eq!(table.expire(at(10), &name()), []);
    assert_eq!(table.renew(at(10), &name(), &upkeep(&delayed(1, 50))).reply, RenewReply::Lost);
    assert_eq!(claim(&mut table, 60, &wish(2, 2)), granted(2, 2));
    assert_eq!(table.expire(at(70), &name()), []);
    assert!(table.is_empty());
}

#[test]
fn tokens_begin_above_the_floor_and_never_run_out_by_a_mad_clock() {
    let mut table = Table::new(41);
    assert_eq!(claim(&mut table, 0, &wish(1, 1)), granted(42, 1));
    table.raise(7);
    assert_eq!(claim(&mut table, 1, &wish(1, 2)), granted(43, 1));
    table.raise(u64::MAX);
    assert_eq!(claim(&mut table, 2, &wish(1, 3)), granted((1 << 52) + 1, 1));
}

#[test]
fn a_sweep_forgets_what_ran_out_and_grants_to_those_who_waited() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    claim(&mut table, 250, &wish(2, 1));
    table.claim(at(0), &ResourceName::new("other").unwrap(), &wish(3, 1)).unwrap();
    assert_eq!(table.sweep(at(400)), [pushed(3, 2, 1)]);
    assert_eq!(table.len(), 1);
}

#[test]
fn a_detached_hold_says_so() {
    let mut table = Table::new(0);
    claim(&mut table, 0, &wish(1, 1));
    table.renew(at(1), &name(), &RenewRequest { detached: true, ..upkeep(&wish(1, 1)) });
    table.renew(at(2), &name(), &upkeep(&wish(1, 1)));
    assert_eq!(table.inspect(at(2), &name()).holders[0].standing, HoldState::Detached);
}

/// Earlier versions would turn a waiting semaphore into a reader at its next request.
#[test]
fn readers_take_the_permits_of_a_semaphore_while_one_of_its_claims_waits() {
    let holders_after = |last: ClaimRequest| {
        let mut table = Table::new(0);
        claim(&mut table, 0, &permits(1, 2, 2));
        for serial in 2..5 {
            claim(&mut table, 1, &permits(serial, 1, Want::READERS));
        }
        claim(&mut table, 1, &last);
        table.release(at(2), &name(), id(1), OWN);
        table.inspect(at(2), &name()).holders.len()
    };

    assert_eq!(holders_after(permits(5, 1, 2)), 2);
    assert_eq!(holders_after(permits(5, 2, 2)), 3, "an exclusive claim stays one");
}
