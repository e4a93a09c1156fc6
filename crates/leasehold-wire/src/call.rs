//! Script calls, with their keys and arguments.
//!
//! Each function only builds the `KEYS` and `ARGV` of a script in `lua/`, in the order that the
//! script's header lists. The Redis engine sends the call. `scripts.rs` explains the formats of the
//! keys, and the *registry*, in which each client lists its claims for `leasehold list`.

use crate::keys::{Keys, Space};
use crate::scripts::{
    CLAIM, DETACH, FORGET, INSPECT, RAISE, RECORD_CREATE, RECORD_EDIT, REGISTRY, RELEASE,
    RELEASE_BATCH, RENEW, RENEW_BATCH, Script,
};
use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ResourceName, Token};
use std::time::Duration;

/// A script with its keys and arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The script to run.
    pub script: &'static Script,
    pub(crate) keys: Vec<String>,
    pub(crate) args: Vec<String>,
}

impl Call {
    /// Returns the script's `KEYS`.
    pub fn keys(&self) -> &[String] {
        &self.keys
    }

    /// Returns the script's `ARGV`.
    pub fn args(&self) -> &[String] {
        &self.args
    }
}

/// The call of a script that writes a lock's key. Only [`LockCall::to_call`] makes it sendable, so
/// that no caller can forget the lock's [copy](crate::copies).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockCall(pub(crate) Call);

impl LockCall {
    /// Returns the script's name, for errors.
    pub fn name(&self) -> &'static str {
        self.0.script.name
    }

    /// Lets grants skip the waiter of this [`claim`] call while its client is disconnected.
    #[must_use]
    pub fn skippable(self) -> LockCall {
        self.with_wait_option("skippable")
    }

    /// Lets the waiter of this [`claim`] call join only a queue of fewer than `limit` claims.
    #[must_use]
    pub fn with_queue_limit(self, limit: u32) -> LockCall {
        self.with_wait_option(&format!("limit={limit}"))
    }

    fn with_wait_option(mut self, option: &str) -> LockCall {
        const WAIT: usize = 3;

        if self.name() == CLAIM.name && self.0.args[WAIT] != "0" {
            self.0.args[WAIT].extend([" ", option]);
        }
        self
    }

    /// Also declares the keys that the script gets as arguments. Some servers, such as Dragonfly,
    /// reject access to undeclared keys. Do not use this on a Cluster, which rejects a call while
    /// its declared keys are split between the two nodes of a migrating slot.
    #[must_use]
    pub fn declaring_all_keys(mut self) -> LockCall {
        // These are the positions of the queue and the counter in `renew`, and of the queue in
        // `record::create` and `record::edit`.
        let key_args = match self.name() {
            name if name == RENEW.name => 3..5,
            name if name == RECORD_CREATE.name || name == RECORD_EDIT.name => 4..5,
            _ => return self,
        };

        self.0.keys.extend_from_slice(&self.0.args[key_args]);
        self
    }
}

/// The first request of a new claim, as native commands in one write: `SET lock value NX PX px_ms`,
/// `INCR counter`, and `GET lock` if a revocation would not arrive on the same connection. It does
/// not read the current holder.
///
/// It is not a transaction, which would cost the server as much again as the `INCR`. No other claim
/// is granted between the two commands while the lock's key exists. The key can vanish in three
/// ways:
/// - The lease expires. The reply then arrives after the deadline, which counts from before the
///   request was sent.
/// - The server loses its data. The counter is then below the *floor*, the smallest token that the
///   client accepts.
/// - An operator force-releases the lock, which publishes a message first. On a subscribed
///   connection, that message precedes the reply to `INCR`. On any other, `GET` shows that the key
///   is gone.
///
/// Several claims may share one `INCRBY`. The argument holds for each of them if all `SET` come
/// before it, all `GET` after it, and no release is sent in between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NativeClaim<'a> {
    /// The lock's key.
    pub lock: String,
    /// The new value of the lock's key.
    pub value: String,
    /// The key's expiry, in milliseconds.
    pub px_ms: u64,
    /// The counter's key.
    pub counter: &'a str,
}

impl NativeClaim<'_> {
    /// Creates the request of `claim`. The key expires after the TTL plus the lock delay.
    pub fn new(keys: &Keys, claim: ClaimId, terms: LeaseTerms) -> NativeClaim<'_> {
        NativeClaim::with_keys(keys.lock.clone(), &keys.counter, claim, terms)
    }

    /// Like [`NativeClaim::new`], but takes only the two keys that the request uses.
    pub fn with_keys(
        lock: String,
        counter: &str,
        claim: ClaimId,
        terms: LeaseTerms,
    ) -> NativeClaim<'_> {
        NativeClaim {
            lock,
            value: lock_value(claim, terms.lock_delay),
            px_ms: ceil_millis(terms.ttl) + ceil_millis(terms.lock_delay),
            counter,
        }
    }
}

/// Returns the value of a lock's key while `claim` holds it and no other claim has waited.
///
/// The key outlives the lease by the lock delay. So the value includes that delay, from which a
/// script can tell whether the lease itself has expired. The `+` distinguishes the value from those
/// of foreign clients, which may also be 32 digits.
pub fn lock_value(claim: ClaimId, lock_delay: Duration) -> String {
    let mut value = String::with_capacity(48);
    value.push_str(str::from_utf8(&claim.digits()).expect("digits are ASCII"));
    value.push('+');
    if !lock_delay.is_zero() {
        value.push_str(&ceil_millis(lock_delay).to_string());
    }
    value
}

/// Requests a lock with the claim script.
pub fn claim(keys: Keys, claim: ClaimId, terms: LeaseTerms, options: ClaimOptions) -> LockCall {
    let args = vec![
        claim.to_string(),
        keys.channels,
        options.no.0.to_string(),
        u8::from(options.wait).to_string(),
        ceil_millis(terms.ttl).to_string(),
        ceil_millis(terms.lock_delay).to_string(),
        options.spare.to_string(),
        ceil_micros(terms.entry_ttl).to_string(),
        ceil_micros(terms.heartbeat_interval).to_string(),
    ];

    LockCall(Call {
        script: &CLAIM,
        keys: vec![keys.lock, keys.queue, keys.places, keys.counter],
        args,
    })
}

/// Like [`raise`] followed by [`claim`], in one call.
pub fn raise_and_claim(
    keys: Keys,
    id: ClaimId,
    terms: LeaseTerms,
    options: ClaimOptions,
) -> LockCall {
    let mut call = claim(keys, id, terms, options);
    call.0.args.push("raise".to_owned());
    call
}

/// Releases a hold without a cooldown, and also notifies the waiter behind the new holder. See
/// [`Push::NextInLine`](crate::Push::NextInLine).
pub fn release_hot(keys: Keys, claim: ClaimId) -> LockCall {
    let keep = Duration::ZERO;
    let mut call = release(keys, claim, ReleaseMode::Own { keep });
    call.0.args.push("hot".to_owned());
    call
}

/// Releases a hold or a queue entry.
pub fn release(keys: Keys, claim: ClaimId, mode: ReleaseMode) -> LockCall {
    let mut args = vec![lock_value(claim, Duration::ZERO), keys.channels];
    match mode {
        ReleaseMode::Own { keep } if keep.is_zero() => {}
        ReleaseMode::Own { keep } => {
            args.extend(["keep".to_owned(), ceil_millis(keep).to_string()])
        }
        ReleaseMode::Revoke => args.push("revoke".to_owned()),
        ReleaseMode::RevokeNow => args.push("now".to_owned()),
    }

    LockCall(Call {
        script: &RELEASE,
        keys: vec![keys.lock, keys.queue, keys.places, keys.counter],
        args,
    })
}

/// Releases holds that have no waiter, lock delay or cooldown. Each is a lock's key and its claim.
/// The reply lists the positions, counted from 1, of those that need [`release`] instead.
pub fn release_batch(holds: impl IntoIterator<Item = (String, ClaimId)>) -> Call {
    let with_value = |(lock, claim)| (lock, lock_value(claim, Duration::ZERO));
    let (keys, args) = holds.into_iter().map(with_value).unzip();

    Call {
        script: &RELEASE_BATCH,
        keys,
        args,
    }
}

/// Renews a lease, and reserves up to `tokens` spare tokens for hand-offs within the client.
///
/// The queue and the counter are arguments instead of keys: see `LockCall::declaring_all_keys`.
pub fn renew(keys: Keys, claim: ClaimId, terms: LeaseTerms, tokens: u32) -> LockCall {
    let args = vec![
        claim.to_string(),
        ceil_millis(terms.ttl).to_string(),
        ceil_millis(terms.lock_delay).to_string(),
        keys.queue,
        keys.counter,
        tokens.to_string(),
    ];

    LockCall(Call {
        script: &RENEW,
        keys: vec![keys.lock],
        args,
    })
}

/// Renews holds that have no lock delay. Each is a lock's key, its claim and its TTL. The reply lists
/// the positions, counted from 1, of those that need [`renew`] instead.
pub fn renew_batch(holds: impl IntoIterator<Item = (String, ClaimId, Duration)>) -> Call {
    let mut keys = Vec::new();
    let mut args = Vec::new();
    for (lock, claim, ttl) in holds {
        keys.push(lock);
        args.push(lock_value(claim, Duration::ZERO));
        args.push(ceil_millis(ttl).to_string());
    }

    Call {
        script: &RENEW_BATCH,
        keys,
        args,
    }
}

/// Raises a token counter to the server's clock in µs, so that tokens keep increasing after the
/// server has lost its data.
pub fn raise(counter: &str) -> Call {
    Call {
        script: &RAISE,
        keys: vec![counter.to_owned()],
        args: Vec::new(),
    }
}

/// Like [`raise`], but at least to `minimum`.
pub fn raise_to(counter: &str, minimum: u64) -> Call {
    Call {
        args: vec![minimum.to_string()],
        ..raise(counter)
    }
}

/// Like [`raise_to`], but leaves a low counter as it is, so that no recovery is skipped or ended.
pub fn raise_unless_low(counter: &str, minimum: u64) -> Call {
    let mut call = raise_to(counter, minimum);
    call.args.push("high".to_owned());
    call
}

/// Reads a lock's holder and at most `max_waiters` waiters.
pub fn inspect(keys: Keys, max_waiters: usize) -> Call {
    Call {
        script: &INSPECT,
        keys: vec![keys.lock, keys.queue, keys.places],
        args: vec![max_waiters.to_string()],
    }
}

/// A new or changed entry of a client's registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The claim's id.
    pub claim: ClaimId,
    /// How long it has been in this state.
    pub age: Duration,
    /// Its state.
    pub state: HoldState,
    /// The token of its grant.
    pub token: Option<Token>,
    /// The lock's name.
    pub resource: ResourceName,
}

/// The state of a claim in a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldState {
    /// The claim holds the lock.
    Held,
    /// The claim is in the queue.
    Waiting,
    /// The claim holds the lock, and outlives its client.
    Detached,
}

impl HoldState {
    pub(crate) const fn letter(self) -> &'static str {
        match self {
            HoldState::Held => "h",
            HoldState::Waiting => "w",
            HoldState::Detached => "d",
        }
    }
}

/// The registry of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientRegistry<'a> {
    /// The client's id.
    pub client: u64,
    /// The minimum lifetime of the registry after a write.
    pub life: Duration,
    /// The client info, as JSON.
    pub client_info: &'a str,
}

/// Removes and updates entries in a client's registry.
pub fn registry(
    space: &Space,
    ClientRegistry {
        client,
        life,
        client_info,
    }: ClientRegistry<'_>,
    removed: &[ClaimId],
    changes: &[Change],
) -> Call {
    let mut args = vec![
        format!("{client:016x}"),
        ceil_millis(life).to_string(),
        client_info.to_owned(),
        removed.len().to_string(),
    ];

    args.extend(removed.iter().map(|claim| registry_field(*claim)));
    for change in changes {
        args.push(registry_field(change.claim));
        args.push(ceil_micros(change.age).to_string());
        args.push(change.state.letter().to_owned());
        args.push(encode_token(change.token));
        args.push(change.resource.to_string());
    }

    Call {
        script: &REGISTRY,
        keys: vec![space.clients(), space.client(client)],
        args,
    }
}

/// A hold that will outlive its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detach {
    /// The claim's id.
    pub claim: ClaimId,
    /// The minimum lifetime of the registry entry.
    pub life: Duration,
    /// The hold's token, if known.
    pub token: Option<Token>,
    /// The lock's name.
    pub resource: ResourceName,
}

/// Marks a hold as detached in its client's registry.
pub fn detach(space: &Space, hold: &Detach) -> Call {
    let client = hold.claim.client();
    let args = vec![
        format!("{client:016x}"),
        ceil_millis(hold.life).to_string(),
        registry_field(hold.claim),
        encode_token(hold.token),
        hold.resource.to_string(),
    ];

    Call {
        script: &DETACH,
        keys: vec![space.clients(), space.client(client)],
        args,
    }
}

/// Removes one claim from the registry of `client`, or with `None` all but the detached holds.
pub fn forget(space: &Space, client: u64, claim: Option<ClaimId>) -> Call {
    let mut args = vec![format!("{client:016x}")];
    args.extend(claim.map(registry_field));

    Call {
        script: &FORGET,
        keys: vec![space.clients(), space.client(client)],
        args,
    }
}

/// Returns a claim's registry field: its 16-digit serial. The client id is in the key name.
pub fn registry_field(claim: ClaimId) -> String {
    format!("{:016x}", claim.serial())
}

/// Parses a field in the registry of `client`. Returns `None` if it does not name a claim.
pub fn registry_claim(client: u64, field: &[u8]) -> Option<ClaimId> {
    let is_hex = field
        .iter()
        .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let text = std::str::from_utf8(field)
        .ok()
        .filter(|text| text.len() == 16 && is_hex)?;

    Some(ClaimId::new(client, u64::from_str_radix(text, 16).ok()?))
}

/// Encodes a token in base 36, which saves six digits per lock.
fn encode_token(token: Option<Token>) -> String {
    let mut rest = token.map_or(0, Token::as_u64);
    let mut digits = Vec::new();
    loop {
        digits.push(char::from_digit((rest % 36) as u32, 36).expect("a digit of base 36"));
        rest /= 36;
        if rest == 0 {
            return digits.into_iter().rev().collect();
        }
    }
}

/// Rounds up, because a store must not expire a lease before the holder's own deadline.
pub(crate) fn ceil_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(crate) fn ceil_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::ReqNo;

    fn terms() -> LeaseTerms {
        let ms = Duration::from_millis;
        LeaseTerms {
            ttl: Duration::from_micros(9_999_001),
            lock_delay: ms(5),
            entry_ttl: ms(6000),
            heartbeat_interval: ms(2000),
        }
    }

    #[test]
    fn plain_release_has_no_mode_argument() {
        let keys = Space::new("p:")
            .unwrap()
            .keys(&ResourceName::new("a").unwrap());
        let args = |mode| release(keys.clone(), ClaimId::new(1, 2), mode).0.args()[2..].to_vec();

        assert_eq!(
            args(ReleaseMode::Own {
                keep: Duration::ZERO
            }),
            Vec::<String>::new()
        );
        assert_eq!(
            args(ReleaseMode::Own {
                keep: Duration::from_micros(1)
            }),
            ["keep", "1"]
        );
        assert_eq!(
            [args(ReleaseMode::Revoke), args(ReleaseMode::RevokeNow)],
            [["revoke"], ["now"]]
        );
    }

    #[test]
    fn registry_field_is_claim_serial_number() {
        let claim = ClaimId::new(7, 0xab);
        assert_eq!(registry_field(claim), "00000000000000ab");
        assert_eq!(registry_claim(7, b"00000000000000ab"), Some(claim));
        for other in [
            "about",
            "gone",
            "+0000000000000ab",
            "00000000000000AB",
            "000000000000000700000000000000ab",
        ] {
            assert_eq!(registry_claim(7, other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn token_round_trips_in_base_36() {
        assert_eq!(encode_token(None), "0");
        for counter in [1, 35, 36, 1_700_000_000_000_000, (1 << 53) - 1] {
            let token = Token::new(0, counter);
            let entry =
                crate::RegistryEntry::read(format!("17 h {} a", encode_token(token)).as_bytes())
                    .unwrap();
            assert_eq!(entry.token, token);
        }
    }

    #[test]
    fn durations_round_up_so_leases_never_expire_early() {
        let space = Space::new("p:").unwrap();
        let name = ResourceName::new("a").unwrap();
        let keys = space.keys(&name);

        let native = NativeClaim::new(&keys, ClaimId::new(1, 2), terms());
        assert_eq!(native.px_ms, 10_005);
        assert_eq!(native.value, "00000000000000010000000000000002+5");
        assert_eq!(
            lock_value(ClaimId::new(1, 2), Duration::ZERO),
            "00000000000000010000000000000002+"
        );
        assert_eq!(
            renew(keys.clone(), ClaimId::new(1, 2), terms(), 0).0.args()[1..3],
            ["10000", "5"]
        );

        let options = ClaimOptions {
            no: ReqNo(7),
            first: false,
            wait: true,
            spare: 16,
        };
        let claim = claim(keys, ClaimId::new(1, 2), terms(), options);
        assert_eq!(
            claim.0.args()[2..],
            ["7", "1", "10000", "5", "16", "6000000", "2000000"]
        );
    }
}
