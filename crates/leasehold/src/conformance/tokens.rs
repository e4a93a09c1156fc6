//! Fencing tokens: each is larger than those of all earlier grants, to any client.

// With the capability `one_token_order`, this holds across resources, and otherwise for each one.
// `expect_granted` sends a claim and returns its token; a holder that repeats it gets a new token.
// *Spare* tokens are a block that a renewal reserves, for hand-offs between the tasks of a client.

use super::Store;
use super::test_client::{SHORT_TTL, TestClient, short_terms, unique_name};
use leasehold_core::Token;

/// Tokens increase across clients, resources, releases and repeated claims.
pub async fn tokens_rise_across_clients_and_resources(store: &dyn Store) {
    let clients = [
        TestClient::new(store).await,
        TestClient::new(store).await,
        TestClient::new(store).await,
    ];
    let mut resources = [unique_name(store), unique_name(store)];
    if !clients[0].capabilities().one_token_order {
        resources[1] = resources[0].clone();
    }

    let mut last = LastToken::default();
    for round in 0..24 {
        let mut attempt = clients[round % 3].attempt(&resources[round % 2]);
        last.expect_larger(attempt.expect_granted().await);
        if round % 5 == 0 {
            last.expect_larger(attempt.expect_granted().await);
        }
        attempt.expect_released().await;
    }
}

/// The first token of a new client is larger than all earlier tokens.
pub async fn a_new_client_starts_above_all_earlier_tokens(store: &dyn Store) {
    let mut last = LastToken::default();
    let mut resource = unique_name(store);
    for _ in 0..4 {
        let client = TestClient::new(store).await;
        if client.capabilities().one_token_order {
            resource = unique_name(store);
        }

        let mut attempt = client.attempt(&resource);
        last.expect_larger(attempt.expect_granted().await);
        attempt.expect_released().await;
        client.engine.close().await.expect("the engine must close");
    }
}

/// A hand-off gets its own token, in the order of grants.
pub async fn a_hand_offs_token_is_between_those_around_it(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut last = LastToken::default();
    let mut holder = client.attempt(&resource);
    let mut waiter = client.attempt(&resource);

    last.expect_larger(holder.expect_granted().await);
    waiter.expect_queued().await;
    holder.expect_released().await;
    last.expect_larger(client.await_hand_off(&mut waiter).await.token);

    let mut other_lock = client.attempt(&unique_name(store));
    let other_token = other_lock.expect_granted().await;
    if client.capabilities().one_token_order {
        last.expect_larger(other_token);
    }
    last.expect_larger(waiter.expect_granted().await);

    waiter.expect_released().await;
    other_lock.expect_released().await;
}

/// After a lease expired, the next token is larger too.
pub async fn tokens_rise_after_an_expiry(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut last = LastToken::default();
    last.expect_larger(
        client
            .attempt(&resource)
            .with(short_terms())
            .expect_granted()
            .await,
    );

    store.runtime().sleep(SHORT_TTL * 2).await;
    let mut next = client.attempt(&resource);
    last.expect_larger(next.expect_granted().await);
    next.expect_released().await;
}

/// A holder's spare tokens are larger than all earlier tokens and smaller than all later ones.
pub async fn tokens_set_aside_are_between_the_grants_around_them(store: &dyn Store) {
    let clients = [TestClient::new(store).await, TestClient::new(store).await];
    if !clients[0].capabilities().spare_tokens {
        return;
    }

    let resources = [unique_name(store), unique_name(store)];
    let mut last = LastToken::default();
    let mut holder = clients[0].attempt(&resources[0]);
    last.expect_larger(holder.expect_granted().await);

    for count in [1, 16, 16] {
        let block = holder
            .renew_with_tokens(count)
            .await
            .block
            .expect("a holder must get the spare tokens that it requests");
        assert!((1..=count).contains(&block.count), "{block:?} of {count}");
        last.expect_larger(block.first);
        last.expect_not_smaller(block.first.after(block.count - 1));

        let mut other_lock = clients[1].attempt(&resources[1]);
        let other_token = other_lock.expect_granted().await;
        if clients[0].capabilities().one_token_order {
            last.expect_larger(other_token);
        }
        other_lock.expect_released().await;
    }

    assert_eq!(
        holder.renew_with_tokens(0).await.block,
        None,
        "no spare tokens were requested"
    );
    holder.expect_released().await;
}

/// If an inspection shows a token, it is the holder's last one.
pub async fn an_inspection_shows_the_last_token(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = client.acquire(&resource).await;
    let token = holder.expect_granted().await;

    let inspection = client.inspect(&resource).await;
    assert!(
        inspection.holders[0]
            .token
            .is_none_or(|shown| shown == token),
        "the token shown must be the last one, {token}: {inspection:?}"
    );
    holder.expect_released().await;
}

#[derive(Default)]
struct LastToken(Option<Token>);

impl LastToken {
    /// For the last token of a block, which equals the first if the block has only one.
    fn expect_not_smaller(&mut self, token: Option<Token>) {
        assert!(self.0 <= token, "a block must not end before it begins");
        self.0 = token;
    }

    fn expect_larger(&mut self, token: Token) {
        assert!(
            self.0 < Some(token),
            "{token} must be larger than {:?}",
            self.0
        );
        self.0 = Some(token);
    }
}
