//! Combines the native claims, plain renewals and plain releases that leave in one write.
//!
//! A *native* claim takes a free lock without a script: `SET NX` acquires it, and an increment of
//! the token counter draws its fencing token. A *plain* renewal or release only extends or deletes
//! the lock's key, and ignores its queue. A batch is encoded in this order:
//!
//! ```text
//! EVALSHA renew_batch …       all renewals
//! EVALSHA release_batch …     all releases
//! SET lock value NX PX ttl    for each claim
//! INCRBY counter claims       one token for each claim
//! GET lock                    for each claim, unless the connection is subscribed
//! ```
//!
//! The order keeps tokens increasing: a claim's token is only valid if its key exists from its
//! `SET` until the increment. So no release is sent between the two, and the `GET` afterwards shows
//! that no operator has force-released the lock meanwhile. [`NativeClaim`] has the whole argument.
//!
//! Calling a script costs the server far more than the commands inside it. There is no timer, so a
//! lone request never waits. Any other request ends the batch, and so does the release of a claim
//! that still has a request in flight, which keeps the requests of one claim in order. A Cluster
//! has no batches, since each slot has its own counter, and Redlock has none either.
//!
//! None of these requests keeps a lock's copy, so a server that needs copies gets none of them.

use super::connection::{OnReply, Values};
use super::features::{DeleteIfEqual, ServerFeatures};
use super::script::eval_cmd;
use leasehold_core::{ClaimId, LeaseTerms, ReleaseMode, ResourceName};
use leasehold_wire::{NativeClaim, Space, lock_value, release, release_batch, renew, renew_batch};
use redis::{Cmd, Value};
use std::time::Duration;

/// Keeps a script short, since it blocks the server. Larger batches would save almost nothing.
const MAX_BATCH_SIZE: usize = 64;

/// The first request of a claim.
pub(crate) struct FirstClaim {
    pub(crate) resource: ResourceName,
    pub(crate) claim: ClaimId,
    pub(crate) terms: LeaseTerms,
    pub(crate) on_reply: OnClaimReply,
}

/// Receives the replies as if the claim had been sent alone, but with the lowest token of its
/// batch. The second argument is the claim's position in the batch: the sum of the two is its
/// token.
pub(crate) type OnClaimReply = Box<dyn FnOnce(Values, u32) + Send>;

/// The release of a hold without a lock delay or a cooldown.
///
/// It overtakes the claims in its batch, so its own claim must have no request in flight.
pub(crate) struct PlainRelease {
    pub(crate) resource: ResourceName,
    pub(crate) claim: ClaimId,
    /// Receives a reply of the release script, or `Nil` if that script must still be called.
    pub(crate) on_reply: OnReply,
}

/// The renewal of a hold without a lock delay, which reserves no tokens.
///
/// It overtakes the claims in its batch, so its own claim must have no request in flight.
pub(crate) struct PlainRenewal {
    pub(crate) resource: ResourceName,
    pub(crate) claim: ClaimId,
    pub(crate) terms: LeaseTerms,
    /// Receives 1 if a batch has renewed the lease, or `Nil` if the renew script must still be
    /// called. A renewal that leaves alone receives the reply of that script.
    pub(crate) on_reply: OnReply,
}

/// A script that serves several requests, and returns the positions of those that it has skipped.
#[derive(Clone, Copy)]
pub(super) enum BatchScript {
    Renew,
    Release,
}

/// The requests that wait for the replies to some consecutive commands.
pub(super) enum Recipients {
    One(OnReply),
    Claims(Vec<FirstClaim>),
    NativeRelease(OnReply),
    Script(BatchScript, Vec<OnReply>),
}

/// A reply that is ready for its request.
pub(super) enum Delivery {
    Plain(OnReply, Values),
    Claim(OnClaimReply, Values, u32),
}

impl Delivery {
    pub(super) fn run(self) {
        match self {
            Delivery::Plain(on_reply, values) => on_reply(values),
            Delivery::Claim(on_reply, values, token_offset) => on_reply(values, token_offset),
        }
    }
}

/// The requests of a connection that are not encoded yet.
pub(super) struct Batch {
    pub(super) claims: Vec<FirstClaim>,
    pub(super) renewals: Vec<PlainRenewal>,
    pub(super) releases: Vec<PlainRelease>,
    space: Space,
    features: ServerFeatures,
    /// Indexed by [`BatchScript`].
    scripts: [ScriptState; 2],
    /// Reused for each command, which saves two allocations.
    command: Cmd,
}

/// What the last reply has shown about a [`BatchScript`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScriptState {
    Cached,
    /// The server has not cached the script, so the next batch sends its source.
    Missing,
    /// The server or a proxy rejects the script, so each request is sent on its own.
    Rejected,
}

impl Batch {
    pub(super) fn new(space: Space, features: ServerFeatures) -> Batch {
        Batch {
            claims: Vec::new(),
            renewals: Vec::new(),
            releases: Vec::new(),
            space,
            features,
            scripts: [ScriptState::Cached; 2],
            command: Cmd::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.claims.len() + self.renewals.len() + self.releases.len()
    }

    /// True if the batch must be encoded now. Where batching is off, each batch has one request.
    pub(super) fn is_full(&self) -> bool {
        !self.features.may_batch || self.len() >= MAX_BATCH_SIZE
    }

    /// Moves the requests to `output`. Calls `expect` with each number of commands and their
    /// recipients, in the order of the replies.
    pub(super) fn encode(
        &mut self,
        output: &mut Vec<u8>,
        mut expect: impl FnMut(usize, Recipients),
    ) {
        if !self.renewals.is_empty() {
            self.encode_renewals(output, &mut expect);
        }
        if !self.releases.is_empty() {
            self.encode_releases(output, &mut expect);
        }

        if !self.claims.is_empty() {
            let command_count = self.encode_claims(output);
            expect(
                command_count,
                Recipients::Claims(std::mem::take(&mut self.claims)),
            );
        }
    }

    fn encode_renewals(&mut self, output: &mut Vec<u8>, mut expect: impl FnMut(usize, Recipients)) {
        let renewals = std::mem::take(&mut self.renewals);
        let state = self.scripts[BatchScript::Renew as usize];

        if renewals.len() == 1 || state == ScriptState::Rejected {
            for renewal in renewals {
                let keys = self.space.keys(&renewal.resource);
                let call = renew(keys, renewal.claim, renewal.terms, 0).declaring_all_keys();
                eval_cmd(&call.to_call(None), false).write_packed_command(output);
                expect(1, Recipients::One(renewal.on_reply));
            }
            return;
        }

        let holds = renewals.iter().map(|renewal| {
            let lock = self.space.lock(&renewal.resource);
            (lock, renewal.claim, renewal.terms.ttl)
        });
        eval_cmd(&renew_batch(holds), state == ScriptState::Missing).write_packed_command(output);

        let recipients = renewals.into_iter().map(|renewal| renewal.on_reply);
        expect(
            1,
            Recipients::Script(BatchScript::Renew, recipients.collect()),
        );
    }

    fn encode_releases(&mut self, output: &mut Vec<u8>, mut expect: impl FnMut(usize, Recipients)) {
        let releases = std::mem::take(&mut self.releases);
        let state = self.scripts[BatchScript::Release as usize];
        // The server's own compare-and-delete command is preferred to any script.
        let uses_script = self.features.delete_command.is_none() && state != ScriptState::Rejected;

        if releases.len() == 1 || !uses_script {
            for release in releases {
                expect(1, self.encode_release(release, output));
            }
            return;
        }

        let holds = releases
            .iter()
            .map(|release| (self.space.lock(&release.resource), release.claim));
        eval_cmd(&release_batch(holds), state == ScriptState::Missing).write_packed_command(output);

        let recipients = releases.into_iter().map(|release| release.on_reply);
        expect(
            1,
            Recipients::Script(BatchScript::Release, recipients.collect()),
        );
    }

    fn encode_release(&mut self, request: PlainRelease, output: &mut Vec<u8>) -> Recipients {
        let PlainRelease {
            resource,
            claim,
            on_reply,
        } = request;

        let Some(delete_command) = self.features.delete_command else {
            let mode = ReleaseMode::Own {
                keep: Duration::ZERO,
            };
            let call = release(self.space.keys(&resource), claim, mode);
            eval_cmd(&call.to_call(None), false).write_packed_command(output);
            return Recipients::One(on_reply);
        };

        let lock = self.space.lock(&resource);
        let command = match delete_command {
            DeleteIfEqual::DelIfEq => restart(&mut self.command, "DELIFEQ", &lock),
            DeleteIfEqual::DelEx => restart(&mut self.command, "DELEX", &lock).arg("IFEQ"),
        };
        command
            .arg(lock_value(claim, Duration::ZERO))
            .write_packed_command(output);

        Recipients::NativeRelease(on_reply)
    }

    /// Returns the number of commands.
    fn encode_claims(&mut self, output: &mut Vec<u8>) -> usize {
        let Batch {
            claims,
            space,
            command,
            ..
        } = self;

        // Only a Cluster has several counters, and there each claim is sent alone.
        let counter = space.counter_of(&claims[0].resource);

        for FirstClaim {
            resource,
            claim,
            terms,
            ..
        } in claims.iter()
        {
            let native = NativeClaim::with_keys(space.lock(resource), &counter, *claim, *terms);
            let set = restart(command, "SET", &native.lock).arg(&native.value);
            set.arg("NX")
                .arg("PX")
                .arg(native.px_ms)
                .write_packed_command(output);
        }

        let increment = match claims.len() {
            1 => restart(command, "INCR", &counter),
            count => restart(command, "INCRBY", &counter).arg(count),
        };
        increment.write_packed_command(output);

        if self.features.is_subscribed {
            return claims.len() + 1;
        }

        // Without a subscription, no message would report a revocation before the increment.
        for claim in claims.iter() {
            restart(command, "GET", &space.lock(&claim.resource)).write_packed_command(output);
        }

        claims.len() * 2 + 1
    }

    /// Records whether the server ran a batch script, so that later batches do not fail in the same
    /// way. A failed batch costs each of its requests another round trip.
    ///
    /// The failed batch is not sent again: each of its requests falls back to its ordinary script.
    pub(super) fn on_script_reply(&mut self, script: BatchScript, reply: &Value) {
        let state = &mut self.scripts[script as usize];
        *state = match reply {
            Value::ServerError(error) => match error.code() {
                "NOSCRIPT" => ScriptState::Missing,
                "CROSSSLOT" | "ERR" | "NOPERM" => ScriptState::Rejected,
                _ => *state,
            },
            _ => ScriptState::Cached,
        };
    }
}

/// Clears the reused `command`, and begins a new one with this name and key.
fn restart<'a>(command: &'a mut Cmd, name: &str, key: &str) -> &'a mut Cmd {
    command.clear();
    command.arg(name).arg(key)
}

impl Recipients {
    /// Gives each request its part of the replies. If those are lost, each gets that error.
    pub(super) fn split(self, values: Values, mut deliver: impl FnMut(Delivery)) {
        match self {
            Recipients::One(on_reply) => deliver(Delivery::Plain(on_reply, values)),
            Recipients::NativeRelease(on_reply) => {
                let own = values.map(|values| plain_reply(values[0] == Value::Int(1)));
                deliver(Delivery::Plain(on_reply, own));
            }
            Recipients::Claims(claims) => {
                let count = claims.len();

                for (index, claim) in claims.into_iter().enumerate() {
                    let own = part_of(&values, |values| claim_replies(values, index, count));
                    deliver(Delivery::Claim(claim.on_reply, own, index as u32));
                }
            }
            Recipients::Script(_, recipients) => {
                for (position, on_reply) in (1..).zip(recipients) {
                    let own = part_of(&values, |values| match &values[0] {
                        Value::Array(skipped) => {
                            plain_reply(!skipped.contains(&Value::Int(position)))
                        }
                        _ => plain_reply(false),
                    });
                    deliver(Delivery::Plain(on_reply, own));
                }
            }
        }
    }
}

fn part_of(values: &Values, select: impl FnOnce(&[Value]) -> Vec<Value>) -> Values {
    values.as_deref().map(select).map_err(|error| *error)
}

/// Builds the reply to a plain renewal or release: 1 if it is done, or `Nil` if it needs the
/// ordinary script.
fn plain_reply(is_done: bool) -> Vec<Value> {
    vec![if is_done { Value::Int(1) } else { Value::Nil }]
}

/// Selects the replies for one of `count` claims.
fn claim_replies(values: &[Value], index: usize, count: usize) -> Vec<Value> {
    // `INCRBY` follows the `SET` of each claim, and returns the highest token of the range.
    let lowest_token = match &values[count] {
        Value::Int(highest) => Value::Int(highest.saturating_sub(count as i64 - 1)),
        error => error.clone(),
    };

    let mut replies = vec![values[index].clone(), lowest_token];
    replies.extend(values.get(count + 1 + index).cloned());
    replies
}
