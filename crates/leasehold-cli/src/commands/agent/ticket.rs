//! The string that resumes a detached lock: `lh1.`, JSON in base64, and a checksum.
//!
//! Tickets stay in queues and databases across an upgrade, so this format must remain readable.
//!
//! A claim ID would not be enough: a store knows neither the options of a hold nor, after a local
//! hand-off, its token. Only the agent parses tickets, so all languages accept the same ones.

use super::requests::AcquireRequest;
use crate::output::view::millis;
use crate::store::stable_hash;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leasehold::fence::Fence;
use leasehold::{ClaimId, Error, Guard, ResourceName, Token};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const PREFIX: &str = "lh1.";

const MAX_LOCKS: usize = 100;

const HASH_DIGITS: usize = 8;

/// Detached locks, and the options with which they are resumed.
#[derive(Debug, PartialEq)]
pub struct Ticket {
    /// Each lock's name, with its token and claim id. Never empty. The first lock of the `acquire`
    /// comes first.
    locks: Vec<(String, Fence)>,
    options: TicketOptions,
}

/// The JSON form: the name, claim id and token of each lock, and the options.
type TicketJson<Options> = (Vec<(String, String, u64)>, Options);

/// The keys are short, so that a ticket fits into a column of 255 characters.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TicketOptions {
    /// The last digits of the store's fingerprint.
    #[serde(rename = "u")]
    store: String,
    /// True if the `acquire` had `names`.
    #[serde(rename = "n", skip_serializing_if = "is_default")]
    is_set: bool,
    #[serde(rename = "p", skip_serializing_if = "is_default")]
    permits: Option<(u32, u32)>,
    #[serde(rename = "s", skip_serializing_if = "is_default")]
    shared: Option<bool>,
    #[serde(rename = "t", skip_serializing_if = "is_default")]
    ttl_ms: Option<u64>,
    /// The time that remained at the `detach`.
    #[serde(rename = "m", skip_serializing_if = "is_default")]
    min_hold_ms: u64,
    #[serde(rename = "d", skip_serializing_if = "is_default")]
    lock_delay_ms: u64,
    #[serde(rename = "r", skip_serializing_if = "is_default")]
    replicas: u8,
    #[serde(rename = "f", skip_serializing_if = "is_default")]
    fsync: bool,
}

impl Ticket {
    /// Creates the ticket for held locks. `min_hold` is the time that remains of `min_hold_ms`.
    ///
    /// # Errors
    /// There are more than [`MAX_LOCKS`] locks.
    pub fn new(
        guards: &[Guard],
        request: &AcquireRequest,
        min_hold: Duration,
        fingerprint: &str,
    ) -> Result<Ticket, Error> {
        if guards.len() > MAX_LOCKS {
            let msg = format!(
                "at most {MAX_LOCKS} locks can be detached, got {}",
                guards.len()
            );
            return Err(Error::config(msg));
        }

        // This is what `Guard::fence` returns, but that would also warn if the guard is a reader's.
        let identify = |guard: &Guard| Fence {
            token: guard.token(),
            claim: guard.claim(),
        };
        let mut locks: Vec<_> = guards
            .iter()
            .map(|guard| (guard.resource().to_string(), identify(guard)))
            .collect();

        // `false` sorts first, so this moves the client's first lock to the front.
        locks.sort_by_key(|(name, _)| name != request.first_name());

        let options = TicketOptions {
            store: short_hash(fingerprint).into(),
            is_set: !request.names.is_empty(),
            permits: request.permits,
            shared: request.shared,
            ttl_ms: request.ttl_ms,
            min_hold_ms: millis(min_hold),
            lock_delay_ms: request.lock_delay_ms,
            replicas: request.replicas,
            fsync: request.fsync,
        };
        Ok(Ticket { locks, options })
    }

    /// Returns the ticket as URL-safe text.
    pub fn encode(&self) -> String {
        let locks = self.locks.iter();
        let locks = locks.map(|(name, f)| (name.clone(), f.claim.to_string(), f.token.as_u64()));
        let json: TicketJson<_> = (locks.collect(), &self.options);
        let body = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&json).expect("its keys are strings"));
        format!("{PREFIX}{body}.{}", short_hash(&stable_hash(&body)))
    }

    /// Parses a ticket, ignoring all whitespace and any surrounding quotes.
    ///
    /// # Errors
    /// `text` is not a valid ticket. The message omits it, since a ticket gives access to its lock.
    pub fn decode(text: &str) -> Result<Ticket, Error> {
        let text = text.replace(|c: char| c.is_whitespace() || c == '\u{feff}', "");
        let text = text.trim_matches(['"', '\'', '`', '“', '”', '‘', '’']);

        let reason = match text.strip_prefix(PREFIX).map(|rest| rest.rsplit_once('.')) {
            Some(Some((body, checksum))) if checksum == short_hash(&stable_hash(body)) => {
                match Ticket::decode_body(body) {
                    Some(ticket) => return Ok(ticket),
                    None => "this agent cannot read it; it may be from a later release",
                }
            }
            Some(_) => "it was cut off or changed",
            None if text.is_empty() => "it is empty",
            None if text.parse::<ClaimId>().is_ok() => {
                "this is a claim id; expected the string that detach returns"
            }
            None if text.starts_with(&PREFIX.to_uppercase()) => "its letter case was changed",
            None => "expected the string that detach returns, which starts with `lh1.`",
        };

        Err(Error::config(format!("invalid ticket: {reason}")))
    }

    fn decode_body(body: &str) -> Option<Ticket> {
        let (locks, options): TicketJson<TicketOptions> =
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(body).ok()?).ok()?;

        let max_locks = if options.is_set { MAX_LOCKS } else { 1 };
        let parse_lock = |(name, claim, token): (String, String, u64)| {
            // A token has its counter in the low 53 bits, and the fallback's epoch above them.
            let epoch = u16::try_from(token >> Token::MAX_COUNTER.count_ones()).ok()?;
            let token = Token::new(epoch, token & Token::MAX_COUNTER)?;
            Some((
                name,
                Fence {
                    token,
                    claim: claim.parse().ok()?,
                },
            ))
        };
        let locks: Vec<_> = locks.into_iter().map(parse_lock).collect::<Option<_>>()?;

        (1..=max_locks)
            .contains(&locks.len())
            .then_some(Ticket { locks, options })
    }

    /// Returns the `acquire` request that a `resume` of this ticket is equivalent to.
    pub fn to_request(&self) -> AcquireRequest {
        let options = &self.options;
        let mut names = self.locks.iter().map(|(name, _)| name.clone());
        AcquireRequest {
            name: if options.is_set {
                String::new()
            } else {
                names.next().unwrap_or_default()
            },
            names: names.collect(),
            permits: options.permits,
            shared: options.shared,
            ttl_ms: options.ttl_ms,
            min_hold_ms: options.min_hold_ms,
            lock_delay_ms: options.lock_delay_ms,
            replicas: options.replicas,
            fsync: options.fsync,
            ..AcquireRequest::default()
        }
    }

    /// Returns the claim id of the first lock, which stays the same if it is detached again.
    pub fn id(&self) -> ClaimId {
        self.locks[0].1.claim
    }

    /// Returns the number of locks.
    pub fn lock_count(&self) -> usize {
        self.locks.len()
    }

    /// Returns the claim id and the token of one of the locks of [`Ticket::to_request`].
    pub fn fence_of(&self, name: &ResourceName) -> Fence {
        let lock = self.locks.iter().find(|(key, _)| key == name.as_str());
        lock.expect("the request has only the names of its ticket")
            .1
    }

    /// Returns true if the locks were detached in the store with this fingerprint.
    pub fn is_from_store(&self, fingerprint: &str) -> bool {
        self.options.store == short_hash(fingerprint)
    }
}

fn short_hash(hash: &str) -> &str {
    &hash[hash.len().saturating_sub(HASH_DIGITS)..]
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket() -> Ticket {
        let fence = Fence {
            token: Token::new(3, 17).unwrap(),
            claim: ClaimId::new(1, 2),
        };
        let options = TicketOptions {
            store: "01234567".into(),
            permits: Some((2, 5)),
            ttl_ms: Some(4000),
            ..TicketOptions::default()
        };
        Ticket {
            locks: vec![("größe 1".into(), fence)],
            options,
        }
    }

    fn with_checksum(json: &str) -> String {
        let body = URL_SAFE_NO_PAD.encode(json);
        format!("lh1.{body}.{}", &stable_hash(&body)[8..])
    }

    #[test]
    fn format_is_stable() {
        let json = r#"[[["größe 1","00000000000000010000000000000002",27021597764222993]],{"u":"01234567","p":[2,5],"t":4000}]"#;

        assert_eq!(ticket().encode(), with_checksum(json));
    }

    #[test]
    fn decode_ignores_whitespace_and_quotes() {
        let text = ticket().encode();
        let (start, end) = text.split_at(76);

        for pasted in [
            format!(" {text}\r\n"),
            format!("\"{text}\"\n"),
            format!("\u{feff}'{text}'"),
            format!("{start}\n{end}"),
        ] {
            assert_eq!(Ticket::decode(&pasted).unwrap(), ticket(), "{pasted}");
        }
    }

    #[test]
    fn decode_error_names_cause() {
        let text = ticket().encode();

        for (invalid, cause) in [
            (" ".into(), "empty"),
            ("job 7".into(), "starts with"),
            (ClaimId::new(1, 2).to_string(), "claim id"),
            (text[..64].into(), "cut off"),
            (text[..text.len() - 1].into(), "cut off"),
            (text.to_lowercase(), "changed"),
            (text.to_uppercase(), "letter case"),
            (with_checksum("[[],{}]"), "cannot read"),
            (with_checksum(r#"[[["a","no claim",1]],{}]"#), "cannot read"),
        ] {
            let message = Ticket::decode(&invalid).unwrap_err().to_string();
            assert!(message.contains(cause), "{invalid}: {message}");
        }
    }
}
