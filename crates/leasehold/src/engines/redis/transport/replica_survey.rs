//! Keeps track of whether `replicas=auto` and the brief waits have a replica to wait for.
//!
//! A *survey* reads `INFO replication` on the driver's connection, and asks the sentinels or the
//! Cluster for the *candidates*: the replicas that a failover could promote. Each new connection
//! starts with one. While grants do not wait, it is repeated to notice a new replica. While they do,
//! only a slow confirmation requests another.
//!
//! Only a survey ends the waiting. A timeout never does, since the silence of a candidate looks
//! exactly like a partition in which it takes over.

use super::candidates::CandidateSource;
use super::confirmations::wait_cmd;
use super::connection::Connection;
use super::info::Info;
use super::node::IO_TIMEOUT;
use super::online_replicas::{OnlineReplicas, Replicas};
use super::script::to_replies;
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use leasehold_wire::Reply;
use redis::cmd;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// Limits the requests to the sentinels while confirmations are slow.
const MIN_SURVEY_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a survey.
#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    /// A failover could promote a replica, or that cannot be ruled out.
    Wait(Replicas),
    NoCandidate,
    /// The server or the user lacks a command, as the error explains.
    Unsupported(Error),
}

/// The latest verdict on one primary.
#[derive(Default)]
pub(crate) struct ReplicaSurvey {
    /// `None` until the current connection has one.
    verdict: Mutex<Option<Verdict>>,
    requested: Notify,
    finished: Notify,
}

/// What the surveys of one connection need.
pub(super) struct Surveyor {
    pub(super) runtime: Runtime,
    pub(super) conn: Arc<Connection>,
    pub(super) candidates: CandidateSource,
    /// True if the URL names `replicas=auto`.
    pub(super) is_explicit: bool,
    /// True if surveys run only on request: for a monitor, and without `replicas=auto`.
    pub(super) is_on_demand: bool,
    /// A monitor's user need not be allowed to run `WAIT`.
    pub(super) is_monitor: bool,
}

impl ReplicaSurvey {
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.verdict.locked().clone()
    }

    /// Returns whether there is a replica to wait for, if that is known.
    pub(crate) fn has_candidate(&self) -> Option<bool> {
        match self.verdict.locked().as_ref()? {
            Verdict::Wait(_) => Some(true),
            Verdict::NoCandidate => Some(false),
            Verdict::Unsupported(_) => None,
        }
    }

    /// True if a grant counts at once. A URL that names `auto` gets an error instead of a grant
    /// that could not wait.
    pub(crate) fn waives_wait(&self, is_explicit: bool) -> bool {
        match *self.verdict.locked() {
            Some(Verdict::NoCandidate) => true,
            Some(Verdict::Unsupported(_)) => !is_explicit,
            Some(Verdict::Wait(_)) | None => false,
        }
    }

    pub(crate) fn request(&self) {
        self.requested.notify_one();
    }

    pub(super) fn discard_verdict(&self) {
        *self.verdict.locked() = None;
    }

    /// Returns once there is a verdict, or the next survey has failed.
    pub(super) async fn wait_for_verdict(&self, runtime: &Runtime, deadline: Instant) {
        let finished = pin!(self.finished.notified());
        if self.verdict.locked().is_none() {
            runtime.timeout_at(deadline, finished).await;
        }
    }

    /// Runs the surveys of one connection, until the future is dropped.
    pub(super) async fn run(&self, surveyor: &Surveyor) {
        let runtime = &surveyor.runtime;
        let mut online = OnlineReplicas::default();
        if surveyor.is_on_demand {
            self.requested.notified().await;
        }

        loop {
            if let Some(verdict) = surveyor.survey(self.verdict(), &mut online).await {
                *self.verdict.locked() = Some(verdict);
            }
            self.finished.notify_waiters();

            let is_settled = match self.verdict() {
                Some(Verdict::Wait(replicas)) => replicas.is_responding,
                Some(Verdict::Unsupported(_)) => !surveyor.is_explicit,
                Some(Verdict::NoCandidate) | None => false,
            };
            let next_at = runtime.now() + SURVEY_INTERVAL;
            runtime.sleep(MIN_SURVEY_INTERVAL).await;

            if is_settled || surveyor.is_on_demand {
                self.requested.notified().await;
            } else {
                runtime.timeout_at(next_at, self.requested.notified()).await;
            }
        }
    }
}

impl Surveyor {
    /// Returns `None` if the server's replies prove nothing.
    async fn survey(&self, last: Option<Verdict>, online: &mut OnlineReplicas) -> Option<Verdict> {
        // Each repeated probe would be another entry in the server's ACL log.
        let needs_commands = self.is_explicit && !self.is_monitor;
        if matches!(last, Some(Verdict::Unsupported(_))) && !needs_commands {
            return last;
        }

        let is_supported = matches!(last, Some(Verdict::Wait(_) | Verdict::NoCandidate));
        let should_probe = !is_supported && !self.is_monitor;
        let mut info = self.read_info(should_probe && !self.is_on_demand).await?;

        // A server without a replica then gets no `WAIT` at all.
        let has_replica = |info: &Info| info.number("connected_slaves") != Some(0);
        if should_probe && self.is_on_demand && info.as_ref().is_ok_and(has_replica) {
            info = self.read_info(true).await?;
        }
        let info = match info {
            Ok(info) => info,
            Err(error) => return Some(Verdict::Unsupported(error)),
        };
        let replicas = online.update(&info, self.runtime.now());

        // A replica becomes a candidate only by getting in sync with this primary.
        let is_unchanged = matches!(last, Some(Verdict::NoCandidate)) && replicas.online.is_empty();
        if is_unchanged || !self.candidates.has_candidate(self, &replicas).await {
            return Some(Verdict::NoCandidate);
        }
        Some(Verdict::Wait(replicas))
    }

    /// Returns the reply to `INFO replication`, or why this client cannot wait for replicas.
    async fn read_info(&self, should_probe: bool) -> Option<Result<Info, Error>> {
        // `INFO` follows `WAIT`, to show whether a demotion has caused its rejection.
        let mut commands = Vec::new();
        if should_probe {
            commands.push(wait_cmd("WAIT", &[0], Duration::ZERO));
        }
        commands.push(Info::query("replication"));

        let mut replies = self.request(&commands).await?;
        let info = replies.pop()?;
        let refusal = match &info {
            Reply::Bytes(_) => {
                let info = Info::read(&info);
                if matches!(info.field("role"), Some("slave" | "replica")) {
                    return None;
                }

                match replies.first() {
                    Some(rejection @ Reply::Error(..)) => refusal(rejection, "WAIT")?,
                    _ if info.field("connected_slaves").is_some() => return Some(Ok(info)),
                    _ => unreported_replicas(),
                }
            }
            Reply::Error(..) => refusal(&info, "INFO")?,
            _ => unreported_replicas(),
        };

        // A server that rejects every command, for example at a rate limit, lacks none of them.
        match &self.request(&[cmd("PING")]).await?[..] {
            [Reply::Error(code, _)] if code != "NOPERM" => None,
            _ => Some(Err(refusal)),
        }
    }

    pub(super) async fn request(&self, commands: &[redis::Cmd]) -> Option<Vec<Reply>> {
        let deadline = self.runtime.now() + IO_TIMEOUT;
        to_replies(self.conn.request(commands, deadline).await).ok()
    }
}

/// Explains the rejection of a command that `replicas=auto` needs. Returns `None` if it is temporary.
pub(crate) fn refusal(rejection: &Reply, command: &str) -> Option<Error> {
    let Reply::Error(code, detail) = rejection else {
        return None;
    };

    // Services word a missing command freely, but temporary errors have codes of their own.
    match code.as_str() {
        "NOPERM" => Some(Error::permission(format!(
            "replicas=auto needs the command {command}, which this user may not run: add +wait +info to its ACL"
        ))),
        "ERR" if !detail.contains("cannot be used with") => Some(Error::unsupported(format!(
            "replicas=auto needs the command {command}, which this server does not offer: remove the option from the URL"
        ))),
        _ => None,
    }
}

fn unreported_replicas() -> Error {
    Error::unsupported(
        "replicas=auto needs a server that reports its replicas in INFO replication: remove the option from the URL",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_rejection_is_a_refusal() {
        for (code, detail, is_refusal) in [
            ("NOPERM", "this user has no permissions", true),
            ("ERR", "unknown command 'wait'", true),
            ("ERR", "the command is disabled on this plan", true),
            ("ERR", "WAIT cannot be used with replica instances", false),
            ("LOADING", "Redis is loading the dataset", false),
            ("BUSY", "Redis is busy running a script", false),
            ("MASTERDOWN", "Link with MASTER is down", false),
        ] {
            let rejection = Reply::Error(code.to_owned(), detail.to_owned());

            let refusal = refusal(&rejection, "WAIT");

            assert_eq!(refusal.is_some(), is_refusal, "{code} {detail}");
        }
    }
}
