//! Server replies, and their parsing into outcomes.
//!
//! The Redis engine converts what the server sends to a `Reply`, and each `read` function here
//! parses the reply of one script. A leading integer is a reply code, which that script in `lua/`
//! names. `scripts.rs` explains the formats of the stored values.

use crate::call::HoldState;
use leasehold_core::{ClaimId, ReqNo, ResourceName, Token};
use std::fmt;
use std::time::Duration;

/// A server's reply, independent of any Redis client crate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A null reply.
    Nil,
    /// The status `OK`.
    Ok,
    /// A number.
    Int(i64),
    /// A string.
    Bytes(Vec<u8>),
    /// A list.
    List(Vec<Reply>),
    /// An error: its code and its message.
    Error(String, String),
}

impl Reply {
    /// Creates an error reply from the code and the message that the server sent.
    ///
    /// Redis 6.2 wraps the error of a script's command in one of its own, such as
    /// `ERR Error running script (call to f_…): @user_script:1: WRONGTYPE …`. This unwraps it.
    pub fn error(code: &str, detail: &str) -> Reply {
        let wrapped = detail
            .strip_prefix("Error running script")
            .and_then(|rest| rest.rsplit_once("@user_script:"));
        let Some((_, message)) = wrapped.and_then(|(_, suffix)| suffix.split_once(": ")) else {
            return Reply::Error(code.to_owned(), detail.to_owned());
        };

        match message.trim_start_matches('-').split_once(' ') {
            Some((inner, rest)) if inner.chars().all(|letter| letter.is_ascii_uppercase()) => {
                Reply::Error(inner.to_owned(), rest.to_owned())
            }
            _ => Reply::Error(code.to_owned(), message.to_owned()),
        }
    }
}

/// A reply with an unexpected format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Malformed(String);

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a reply of an unknown form: {}", self.0)
    }
}

impl std::error::Error for Malformed {}

pub(crate) fn malformed(reply: &Reply) -> Malformed {
    Malformed(format!("{reply:?}").chars().take(200).collect())
}

/// The value of a lock's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// No claim holds the lock.
    Free,
    /// A claim holds the lock, with this lock delay.
    Held(ClaimId, Duration),
    /// The holder is gone, and the lock is in cooldown.
    Cooldown(ClaimId),
    /// An operator revoked the hold.
    Revoked(ClaimId),
    /// Any other value: a foreign client's, a Redlock vote, or the record of a lock with permits.
    Foreign(Vec<u8>),
}

impl Record {
    /// Reads the value of a lock's key.
    pub fn read(value: &[u8]) -> Record {
        let parsed = match value {
            [] => Some(Record::Free),
            [b'~', rest @ ..] => {
                parse_claim_and_lock_delay(rest).map(|(claim, _)| Record::Cooldown(claim))
            }
            [b'!', rest @ ..] => {
                parse_claim_and_lock_delay(rest).map(|(claim, _)| Record::Revoked(claim))
            }
            // Without the `+`, a foreign client wrote these 32 digits.
            bytes if !bytes.contains(&b'+') => None,
            bytes => parse_claim_and_lock_delay(bytes)
                .map(|(claim, lock_delay)| Record::Held(claim, lock_delay)),
        };

        parsed.unwrap_or_else(|| Record::Foreign(value.to_vec()))
    }

    /// The claim that the record names, in any state.
    pub fn claim(&self) -> Option<ClaimId> {
        match self {
            Record::Held(claim, _) | Record::Cooldown(claim) | Record::Revoked(claim) => {
                Some(*claim)
            }
            Record::Free | Record::Foreign(_) => None,
        }
    }
}

/// Reads `<claim>`, `<claim>+` or `<claim>+<delay_ms>`.
fn parse_claim_and_lock_delay(bytes: &[u8]) -> Option<(ClaimId, Duration)> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (claim, lock_delay_ms) = match text.split_once('+') {
        Some((claim, "")) => (claim, 0),
        Some((claim, lock_delay_ms)) => (claim, lock_delay_ms.parse().ok()?),
        None => (text, 0),
    };
    Some((claim.parse().ok()?, Duration::from_millis(lock_delay_ms)))
}

/// The value of a lock's key, and its remaining TTL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockState {
    /// Its value.
    pub record: Record,
    /// The time until the key expires; `None` if it does not expire.
    pub left: Option<Duration>,
}

/// The reply to a *native* claim, which takes a free lock with `SET NX` and draws its token with
/// `INCR`, without a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NativeOutcome {
    /// The key was set. Contains the counter, or the reply that prevented reading it.
    Set(Result<u64, Reply>),
    /// Another claim holds the lock, or the key has another type. Or an operator revoked this claim
    /// immediately, so another claim may hold the lock by now.
    Held,
    /// The lock's key could not be set, for this reason.
    Refused(Reply),
}

impl NativeOutcome {
    /// Reads the replies to `SET` and `INCR`, and to `GET` if the claim was made with it; `value`
    /// is the value that `SET` wrote.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(replies: &[Reply], value: &str) -> Result<NativeOutcome, Malformed> {
        Ok(match replies {
            [Reply::Nil, ..] => NativeOutcome::Held,
            [error @ Reply::Error(..), ..] => NativeOutcome::Refused(error.clone()),

            // `SET` succeeded, but the key has changed or vanished since. Another claim may have
            // been granted before the `INCR`, so the token must not be used.
            [Reply::Ok, _, Reply::Bytes(found)] if found != value.as_bytes() => NativeOutcome::Held,
            [Reply::Ok, _, Reply::Nil] => NativeOutcome::Held,
            [Reply::Ok, _, error @ Reply::Error(..)] => NativeOutcome::Set(Err(error.clone())),
            [Reply::Ok, Reply::Int(counter), ..] => {
                NativeOutcome::Set(Ok(u64::try_from(*counter).unwrap_or(0)))
            }
            [Reply::Ok, other, ..] => NativeOutcome::Set(Err(other.clone())),
            [other, ..] => return Err(malformed(other)),
            [] => return Err(malformed(&Reply::Nil)),
        })
    }
}

/// The reply of the claim script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimOutcome {
    /// The claim holds the lock.
    Granted {
        /// The counter, which is the token.
        counter: u64,
        /// The number of spare tokens reserved after it.
        spare: u32,
    },
    /// The claim is in the queue.
    Queued(LockState),
    /// The lock is taken, and the claim is not in the queue.
    Busy(LockState),
    /// The claim was already released or revoked.
    Stale,
    /// Nothing is decided yet: make the same call again.
    Again,
    /// Nothing was done, because the token counter is missing or a recovery is open.
    LowCounter,
}

impl ClaimOutcome {
    /// Reads the reply of the claim script.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<ClaimOutcome, Malformed> {
        let outcome = match reply {
            Reply::Int(4) => Some(ClaimOutcome::Stale),
            Reply::Int(5) => Some(ClaimOutcome::Again),
            Reply::Int(6) => Some(ClaimOutcome::LowCounter),
            Reply::List(items) => match items.as_slice() {
                [Reply::Int(1), Reply::Int(counter), Reply::Int(spare)] => {
                    Some(ClaimOutcome::Granted {
                        counter: u64::try_from(*counter).unwrap_or(0),
                        spare: u32::try_from(*spare).unwrap_or(0),
                    })
                }
                [Reply::Int(2), rest @ ..] => parse_lock_state(rest).map(ClaimOutcome::Queued),
                [Reply::Int(3), rest @ ..] => parse_lock_state(rest).map(ClaimOutcome::Busy),
                _ => None,
            },
            _ => None,
        };

        outcome.ok_or_else(|| malformed(reply))
    }
}

/// The reply to a release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReleaseOutcome {
    /// The hold or the queue entry was released.
    Released,
    /// A [hot](crate::release_hot) lock was released, and no waiter is left behind its new holder, if
    /// it has one. So the client's next claim is next in line.
    NextInLine,
    /// The claim is not known, and the lock is free.
    Absent,
    /// The claim is not known, and another claim holds the lock.
    Taken(LockState),
    /// The script has reached its limit of expired queue entries to remove, and the claim still
    /// holds: make the same call again.
    Again,
}

impl ReleaseOutcome {
    /// Reads the reply of the release script.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<ReleaseOutcome, Malformed> {
        let outcome = match reply {
            Reply::Int(1) => Some(ReleaseOutcome::Released),
            Reply::Int(2) => Some(ReleaseOutcome::Absent),
            Reply::Int(5) => Some(ReleaseOutcome::Again),
            Reply::Int(6) => Some(ReleaseOutcome::NextInLine),
            Reply::List(items) => match items.as_slice() {
                [Reply::Int(3), rest @ ..] => parse_lock_state(rest).map(ReleaseOutcome::Taken),
                _ => None,
            },
            _ => None,
        };

        outcome.ok_or_else(|| malformed(reply))
    }
}

/// The reply to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewOutcome {
    /// The claim does not hold.
    Lost,
    /// The lease was lost, and the lock is free. Releasing the claim grants it to the next waiter.
    Free,
    /// The lease was extended.
    Renewed {
        /// False if no other claim waits.
        others_wait: bool,
        /// The last reserved token and the number of reserved tokens, or zeros if there are none.
        tokens: (u64, u32),
    },
}

impl RenewOutcome {
    /// Reads the reply of the renew script.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<RenewOutcome, Malformed> {
        let Reply::List(items) = reply else {
            return Err(malformed(reply));
        };

        let renewed = |others_wait, last: i64, count: i64| {
            let tokens = (u64::try_from(last).ok()?, u32::try_from(count).ok()?);
            Some(RenewOutcome::Renewed {
                others_wait,
                tokens,
            })
        };

        let outcome = match items.as_slice() {
            [Reply::Int(0)] => Some(RenewOutcome::Lost),
            [Reply::Int(1)] => Some(RenewOutcome::Free),
            [Reply::Int(2), Reply::Int(last), Reply::Int(count)] => renewed(false, *last, *count),
            [Reply::Int(3), Reply::Int(last), Reply::Int(count)] => renewed(true, *last, *count),
            _ => None,
        };

        outcome.ok_or_else(|| malformed(reply))
    }
}

/// Parses the positive integer that the raise and registry scripts return.
///
/// # Errors
/// [`Malformed`].
pub fn counter(reply: Reply) -> Result<u64, Malformed> {
    match reply {
        Reply::Int(counter) if counter > 0 => Ok(counter.unsigned_abs()),
        other => Err(malformed(&other)),
    }
}

fn parse_lock_state(items: &[Reply]) -> Option<LockState> {
    let [Reply::Int(left_ms), Reply::Bytes(value)] = items else {
        return None;
    };
    Some(to_lock_state(value, *left_ms))
}

pub(crate) fn to_lock_state(value: &[u8], left_ms: i64) -> LockState {
    // An empty value is a foreign client's, unless `PTTL` returned -2 for a missing key.
    let record = if value.is_empty() && left_ms != -2 {
        Record::Foreign(Vec::new())
    } else {
        Record::read(value)
    };

    LockState {
        record,
        left: parse_pttl(left_ms),
    }
}

pub(crate) fn parse_pttl(ms: i64) -> Option<Duration> {
    match ms {
        // `PTTL` returns -1 for a key without an expiry, and -2 for a missing key.
        -1 => None,
        ms => Some(Duration::from_millis(u64::try_from(ms).unwrap_or(0))),
    }
}

/// A snapshot of one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockView {
    /// The value of the lock's key.
    pub holder: LockState,
    /// The server's clock in µs since 1970.
    pub now_us: u64,
    /// The waiters, in queue order.
    pub waiters: Vec<WaiterView>,
}

/// A waiter in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaiterView {
    /// The claim's id.
    pub claim: ClaimId,
    /// The time until its queue entry expires.
    pub left: Duration,
}

impl LockView {
    /// Reads the reply of the inspect script.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<LockView, Malformed> {
        let parse = |items: &[Reply]| {
            let [
                Reply::Bytes(value),
                Reply::Int(left_ms),
                Reply::Int(now_us),
                Reply::List(waiters),
                ..,
            ] = items
            else {
                return None;
            };

            let waiters = waiters
                .chunks(2)
                .map(parse_waiter)
                .collect::<Option<Vec<WaiterView>>>()?;
            let holder = to_lock_state(value, *left_ms);
            Some(LockView {
                holder,
                now_us: u64::try_from(*now_us).ok()?,
                waiters,
            })
        };

        let Reply::List(items) = reply else {
            return Err(malformed(reply));
        };
        parse(items).ok_or_else(|| malformed(reply))
    }

    /// True if the reply of the inspect script says that the queue goes on beyond its waiters.
    pub fn is_truncated(reply: &Reply) -> bool {
        matches!(reply, Reply::List(items) if items.get(4) == Some(&Reply::Int(1)))
    }
}

fn parse_waiter(pair: &[Reply]) -> Option<WaiterView> {
    let [Reply::Bytes(claim), Reply::Int(left_us)] = pair else {
        return None;
    };

    let claim = std::str::from_utf8(claim).ok()?.parse().ok()?;
    Some(WaiterView {
        claim,
        left: Duration::from_micros(u64::try_from(*left_us).unwrap_or(0)),
    })
}

/// A message on a client's channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// A waiter was granted the lock.
    Granted {
        /// The claim's id.
        claim: ClaimId,
        /// The number of the last request that refreshed its queue entry.
        ask: ReqNo,
        /// The counter, which is the token.
        counter: u64,
        /// The number of spare tokens reserved after it.
        spare: u32,
    },
    /// An operator revoked the hold or the queue entry.
    Revoked(ClaimId),
    /// A hold with a larger token has replaced this one in a recovery.
    Lost(ClaimId),
    /// The holder has released, and this claim should repeat its request now.
    AskAgain(ClaimId),
    /// The claim is next in line for a hot lock.
    NextInLine(ClaimId),
}

impl Push {
    /// Reads a message; `None` if it is not one of ours.
    pub fn read(message: &[u8]) -> Option<Push> {
        let mut fields = std::str::from_utf8(message).ok()?.split(' ');
        let push = match (fields.next()?, fields.next()?.parse().ok()?) {
            ("revoked", claim) => Push::Revoked(claim),
            ("lost", claim) => Push::Lost(claim),
            ("again", claim) => Push::AskAgain(claim),
            ("next", claim) => Push::NextInLine(claim),
            ("granted", claim) => Push::Granted {
                claim,
                ask: ReqNo(fields.next()?.parse().ok()?),
                counter: fields.next()?.parse().ok()?,
                spare: fields.next()?.parse().ok()?,
            },
            _ => return None,
        };

        fields.next().is_none().then_some(push)
    }
}

/// An entry of a client's *registry*, the hash that shows its claims to `list`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryEntry {
    /// When the claim entered its state, in ms since 1970 by the server's clock.
    pub since_ms: u64,
    /// The state of the claim.
    pub state: HoldState,
    /// Its token, if it is known.
    pub token: Option<Token>,
    /// The lock's name.
    pub resource: ResourceName,
}

impl RegistryEntry {
    /// Parses the value of a registry field. Returns `None` if it has another schema.
    pub fn read(value: &[u8]) -> Option<RegistryEntry> {
        let mut fields = std::str::from_utf8(value).ok()?.splitn(4, ' ');
        let since_ms = fields.next()?.parse().ok()?;
        let state = match fields.next()? {
            "h" => HoldState::Held,
            "w" => HoldState::Waiting,
            "d" => HoldState::Detached,
            _ => return None,
        };
        let token = Token::new(0, u64::from_str_radix(fields.next()?, 36).ok()?);
        let resource = ResourceName::stored(fields.next()?).ok()?;

        Some(RegistryEntry {
            since_ms,
            state,
            token,
            resource,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIM: &str = "00000000deadbeef0000000000000007";

    fn bytes(text: &str) -> Reply {
        Reply::Bytes(text.as_bytes().to_vec())
    }

    #[test]
    fn unrecognized_value_is_foreign() {
        let claim = CLAIM.parse().unwrap();
        assert_eq!(
            Record::read(format!("{CLAIM}+").as_bytes()),
            Record::Held(claim, Duration::ZERO)
        );
        assert_eq!(
            Record::read(format!("{CLAIM}+0").as_bytes()),
            Record::Held(claim, Duration::ZERO)
        );
        assert_eq!(
            Record::read(format!("{CLAIM}+50").as_bytes()),
            Record::Held(claim, Duration::from_millis(50))
        );
        assert_eq!(
            Record::read(format!("!{CLAIM}+50").as_bytes()),
            Record::Revoked(claim)
        );
        assert_eq!(
            Record::read(format!("~{CLAIM}").as_bytes()),
            Record::Cooldown(claim)
        );
        assert_eq!(
            Record::read(format!("!{CLAIM}").as_bytes()),
            Record::Revoked(claim)
        );

        for foreign in [
            CLAIM,
            "x",
            "+",
            "~",
            "~~",
            "00000000DEADBEEF0000000000000007",
            "\u{7f}",
        ] {
            assert_eq!(
                Record::read(foreign.as_bytes()),
                Record::Foreign(foreign.as_bytes().to_vec())
            );
        }
    }

    #[test]
    fn script_error_is_unwrapped_on_redis_6_2() {
        let on_6_2 = |message: &str| {
            Reply::error(
                "ERR",
                &format!("Error running script (call to f_620cd258): @user_script:1: {message}"),
            )
        };
        let error = |code: &str, detail: &str| Reply::Error(code.to_owned(), detail.to_owned());
        assert_eq!(
            on_6_2("WRONGTYPE Operation against a key"),
            error("WRONGTYPE", "Operation against a key")
        );
        assert_eq!(
            on_6_2("@user_script: 1: -OOM command not allowed"),
            error("OOM", "command not allowed")
        );
        assert_eq!(
            on_6_2("ERR value is not an integer"),
            error("ERR", "value is not an integer")
        );

        let forbidden = "The user executing the script can't run this command or subcommand";
        assert_eq!(
            on_6_2(&format!("@user_script: 1: {forbidden}")),
            error("ERR", forbidden)
        );
        assert_eq!(
            Reply::error("NOSCRIPT", "No matching script."),
            error("NOSCRIPT", "No matching script.")
        );
    }

    #[test]
    fn native_claim_replies_are_parsed_individually() {
        let error = Reply::Error("OOM".to_owned(), "too much".to_owned());
        assert_eq!(
            NativeOutcome::read(&[Reply::Ok, Reply::Int(7)], "x"),
            Ok(NativeOutcome::Set(Ok(7)))
        );
        assert_eq!(
            NativeOutcome::read(&[Reply::Ok, error.clone()], "x"),
            Ok(NativeOutcome::Set(Err(error.clone())))
        );
        assert_eq!(
            NativeOutcome::read(&[error.clone(), Reply::Int(7)], "x"),
            Ok(NativeOutcome::Refused(error.clone()))
        );
        assert_eq!(
            NativeOutcome::read(&[Reply::Nil, Reply::Int(7)], "x"),
            Ok(NativeOutcome::Held)
        );
        assert!(NativeOutcome::read(&[], "x").is_err());
        assert!(NativeOutcome::read(&[Reply::Int(1), Reply::Int(7)], "x").is_err());
        assert_eq!(
            NativeOutcome::read(&[Reply::Ok, Reply::Int(7), bytes("x")], "x"),
            Ok(NativeOutcome::Set(Ok(7)))
        );
        assert_eq!(
            NativeOutcome::read(&[Reply::Ok, Reply::Int(7), error.clone()], "x"),
            Ok(NativeOutcome::Set(Err(error)))
        );

        for after_revoke in [bytes("y"), Reply::Nil] {
            assert_eq!(
                NativeOutcome::read(&[Reply::Ok, Reply::Int(7), after_revoke], "x"),
                Ok(NativeOutcome::Held)
            );
        }
    }

    #[test]
    fn queued_reply_carries_any_lock_value() {
        let queued = |ms, value: &str| {
            ClaimOutcome::read(&Reply::List(vec![
                Reply::Int(2),
                Reply::Int(ms),
                bytes(value),
            ]))
        };
        let expected = |record, left| Ok(ClaimOutcome::Queued(LockState { record, left }));

        let holder = Record::Held(CLAIM.parse().unwrap(), Duration::ZERO);

        assert_eq!(
            queued(17, &format!("{CLAIM}+0")),
            expected(holder, Some(Duration::from_millis(17)))
        );
        assert_eq!(
            queued(-1, "a b "),
            expected(Record::Foreign(b"a b ".to_vec()), None)
        );
        assert_eq!(queued(-2, ""), expected(Record::Free, Some(Duration::ZERO)));
    }

    #[test]
    fn malformed_reply_is_error() {
        let list = |numbers: &[i64]| Reply::List(numbers.iter().copied().map(Reply::Int).collect());

        for other in [
            Reply::Nil,
            Reply::Ok,
            bytes("1"),
            Reply::Int(9),
            list(&[]),
            list(&[2]),
            list(&[3, 17]),
            list(&[1, 2]),
        ] {
            assert!(ClaimOutcome::read(&other).is_err(), "{other:?}");
            assert!(ReleaseOutcome::read(&other).is_err(), "{other:?}");
            assert!(RenewOutcome::read(&other).is_err(), "{other:?}");
            assert!(LockView::read(&other).is_err(), "{other:?}");
        }
    }

    #[test]
    fn renewal_reports_waiters_and_reserved_tokens() {
        let renewed = |numbers: &[i64]| {
            RenewOutcome::read(&Reply::List(
                numbers.iter().copied().map(Reply::Int).collect(),
            ))
        };

        assert_eq!(renewed(&[0]), Ok(RenewOutcome::Lost));
        assert_eq!(renewed(&[1]), Ok(RenewOutcome::Free));
        assert_eq!(
            renewed(&[2, 0, 0]),
            Ok(RenewOutcome::Renewed {
                others_wait: false,
                tokens: (0, 0)
            })
        );
        assert_eq!(
            renewed(&[3, 42, 16]),
            Ok(RenewOutcome::Renewed {
                others_wait: true,
                tokens: (42, 16)
            })
        );
    }

    #[test]
    fn lease_without_expiry_differs_from_expired_lease() {
        let busy = |ms| {
            ClaimOutcome::read(&Reply::List(vec![
                Reply::Int(3),
                Reply::Int(ms),
                bytes("foreign"),
            ]))
            .unwrap()
        };
        let ClaimOutcome::Busy(persistent) = busy(-1) else {
            panic!()
        };

        let ClaimOutcome::Busy(expired) = busy(-2) else {
            panic!()
        };

        assert_eq!(
            (persistent.left, expired.left),
            (None, Some(Duration::ZERO))
        );
    }

    #[test]
    fn only_well_formed_messages_parse_as_pushes() {
        let claim = CLAIM.parse().unwrap();
        let granted = Push::Granted {
            claim,
            ask: ReqNo(3),
            counter: 1_700_000_000_000_000,
            spare: 16,
        };
        assert_eq!(
            Push::read(format!("granted {CLAIM} 3 1700000000000000 16").as_bytes()),
            Some(granted)
        );
        assert_eq!(
            Push::read(format!("revoked {CLAIM}").as_bytes()),
            Some(Push::Revoked(claim))
        );

        for other in [
            "",
            "granted",
            &format!("granted {CLAIM} 3"),
            &format!("granted {CLAIM} 3 4"),
            &format!("granted {CLAIM} 3 4 5 6"),
            &format!("held {CLAIM}"),
        ] {
            assert_eq!(Push::read(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn registry_entry_keeps_spaces_in_name() {
        let entry = RegistryEntry::read(b"17 w 0 a b  c").unwrap();
        assert_eq!(
            (entry.resource.as_str(), entry.token, entry.state),
            ("a b  c", None, HoldState::Waiting)
        );
        assert_eq!(RegistryEntry::read(b"17 x 0 a"), None);
    }
}
