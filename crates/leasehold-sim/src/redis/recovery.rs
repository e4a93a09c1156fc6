//! Records the recoveries that the library's scripts open, and the holds that they restore.

use super::keyspace::{Data, keys};
use super::resp::Resp;
use super::{Deployment, ServerId, wall_clock};
use crate::executor::now;
use crate::history::{self, RecoveryRecord};
use leasehold::ClaimId;
use std::time::Duration;

/// The status with which `restore.lua` says that a claim has kept its lock.
const KEPT: i64 = 1;

impl Deployment {
    /// Called after each script, with its command and its reply.
    pub(super) fn record_recovery(&self, server: ServerId, args: &[String], reply: &Resp) {
        let (keys, args) = without_copies(args);
        let [_counter, state, locks @ ..] = keys else {
            return;
        };
        if !state.contains("\u{1}recovery") && !state.contains("\u{1}restored") {
            return;
        }

        if locks.is_empty() {
            self.record_period(server, state);
        } else if let Resp::List(statuses) = reply {
            record_restored(server, &args[args.len() - locks.len()..], statuses);
        }
    }

    fn record_period(&self, server: ServerId, state: &str) {
        let entry = self.server(server).keys.get(state, wall_clock());
        let open = entry.and_then(|entry| match &entry.data {
            Data::Hash(fields) => Some((server.host(), fields.get("id")?.clone())),
            _ => None,
        });

        history::with(|history| {
            let mut is_known = false;
            for recovery in &mut history.recoveries {
                if Some(&recovery.name) == open.as_ref() {
                    is_known = true;
                } else if recovery.name.0 == server.host() {
                    recovery.period.end = recovery.period.end.min(now());
                }
            }

            if let Some(name) = open.filter(|_| !is_known) {
                let period = now()..Duration::MAX;
                history.recoveries.push(RecoveryRecord {
                    name,
                    period,
                    restored_at: None,
                });
            }
        });
    }
}

/// Returns the keys and the command of a script, without what `copies.lua` appends to each.
fn without_copies(args: &[String]) -> (&[String], &[String]) {
    const EXTRA_ARGS: usize = 5;
    let keys = keys(args);
    let is_copies = |key: &String| key.contains("\u{1}copies");
    if !args.iter().any(is_copies) {
        return (keys, args);
    }

    let own_keys = keys.iter().position(is_copies).unwrap_or(keys.len());
    (&keys[..own_keys], &args[..args.len() - EXTRA_ARGS])
}

/// Each of `holds` has a state, a claim and further fields.
fn record_restored(server: ServerId, holds: &[String], statuses: &[Resp]) {
    history::with(|history| {
        let mut recoveries = history.recoveries.iter_mut();
        if let Some(latest) = recoveries.rfind(|recovery| recovery.name.0 == server.host()) {
            latest.restored_at = Some(now());
        }
    });

    for (hold, status) in holds.iter().zip(statuses) {
        let claim = hold
            .split(' ')
            .nth(1)
            .and_then(|claim| claim.parse::<ClaimId>().ok());
        if matches!(status, Resp::Int(KEPT)) {
            history::with(|history| history.restored.extend(claim));
        }
    }
}
