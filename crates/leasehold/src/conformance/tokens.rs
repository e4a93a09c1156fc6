//! Fencing tokens: each is larger than those of all earlier grants, to any client.

use super::Store;
use super::actor::{Actor, BRIEF, brief, fresh_name};
use leasehold_core::Token;

/// Tokens increase across clients, resources, releases and repeated claims.
pub async fn tokens_rise_across_clients_and_resources(store: &dyn Store) {
    let actors = [Actor::join(store).await, Actor::join(store).await, Actor::join(store).await];
    let mut resources = [fresh_name(store), fresh_name(store)];
    if !actors[0].capabilities().one_token_order {
        resources[1] = resources[0].clone();
    }
    let mut last = Last::default();
    for turn in 0..24 {
        let mut attempt = actors[turn % 3].attempt(&resources[turn % 2]);
        last.rises_to(attempt.granted().await);
        if turn % 5 == 0 {
            last.rises_to(attempt.granted().await);
        }
        attempt.released().await;
    }
}

/// The first token of a new client is larger than all earlier tokens.
pub async fn a_new_client_starts_above_all_earlier_tokens(store: &dyn Store) {
    let (mut last, mut resource) = (Last::default(), fresh_name(store));
    for _ in 0..4 {
        let actor = Actor::join(store).await;
        if actor.capabilities().one_token_order {
            resource = fresh_name(store);
        }
        let mut attempt = actor.attempt(&resource);
        last.rises_to(attempt.granted().await);
        attempt.released().await;
        actor.engine.close().await.expect("the engine must close");
    }
}

/// A hand-off gets its own token, in the order of grants.
pub async fn a_hand_offs_token_is_between_those_around_it(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let mut last = Last::default();
    let (mut holder, mut waiter) = (actor.attempt(&resource), actor.attempt(&resource));
    last.rises_to(holder.granted().await);
    waiter.queued().await;
    holder.released().await;
    last.rises_to(actor.handed(&mut waiter).await.token);
    let mut elsewhere = actor.attempt(&fresh_name(store));
    let other = elsewhere.granted().await;
    if actor.capabilities().one_token_order {
        last.rises_to(other);
    }
    last.rises_to(waiter.granted().await);
    waiter.released().await;
    elsewhere.released().await;
}

/// After a lease expired, the next token is larger too.
pub async fn tokens_rise_after_an_expiry(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut last = Last::default();
    last.rises_to(actor.attempt(&resource).with(brief()).granted().await);
    store.world().sleep(BRIEF * 2).await;
    let mut next = actor.attempt(&resource);
    last.rises_to(next.granted().await);
    next.released().await;
}

/// A holder's spare tokens are larger than all earlier tokens and smaller than all later ones.
pub async fn tokens_set_aside_are_between_the_grants_around_them(store: &dyn Store) {
    let actors = [Actor::join(store).await, Actor::join(store).await];
    if !actors[0].capabilities().spare_tokens {
        return;
    }
    let resources = [fresh_name(store), fresh_name(store)];
    let mut last = Last::default();
    let mut holder = actors[0].attempt(&resources[0]);
    last.rises_to(holder.granted().await);
    for count in [1, 16, 16] {
        let block = holder
            .renewed_with(count)
            .await
            .block
            .expect("a holder must get the spare tokens that it requests");
        assert!((1..=count).contains(&block.count), "{block:?} of {count}");
        last.rises_to(block.first);
        last.rises_to_if_larger(block.first.after(block.count - 1));
        let mut elsewhere = actors[1].attempt(&resources[1]);
        let other = elsewhere.granted().await;
        if actors[0].capabilities().one_token_order {
            last.rises_to(other);
        }
        elsewhere.released().await;
    }
    assert_eq!(holder.renewed_with(0).await.block, None, "no spare tokens were requested");
    holder.released().await;
}

/// If an inspection shows a token, it is the holder's last one.
pub async fn an_inspection_shows_the_last_token(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut holder = actor.holder(&resource).await;
    let token = holder.granted().await;
    let shown = actor.inspect(&resource).await;
    assert!(
        shown.holders[0].token.is_none_or(|shown| shown == token),
        "the token shown must be the last one, {token}: {shown:?}"
    );
    holder.released().await;
}

#[derive(Default)]
struct Last(Option<Token>);

impl Last {
    /// For the last token of a block, which equals the first if the block has only one.
    fn rises_to_if_larger(&mut self, token: Option<Token>) {
        assert!(self.0 <= token, "a block must not end before it begins");
        self.0 = token;
    }

    fn rises_to(&mut self, token: Token) {
        assert!(self.0 < Some(token), "{token} must be larger than {:?}", self.0);
        self.0 = Some(token);
    }
}
