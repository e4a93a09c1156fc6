//! The requests of one connection, from when they are sent until their replies are complete.
//!
//! A request passes three stages. If it can be combined with others, it first waits in `batch`.
//! Encoding puts its bytes into `unsent`, and its callback into `pending`. A write then takes the
//! bytes, and the callback stays until each of its commands has a reply.

use super::batch::{Batch, Delivery, PlainRenewal, Recipients};
use super::connection::{NoReply, OnReply};
use leasehold_core::Instant;
use redis::{Cmd, Value};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::task::Waker;

/// Beyond this, the server has evidently stopped reading, and new requests are rejected.
pub(super) const MAX_UNSENT_BYTES: usize = 16 << 20;

#[derive(Default)]
pub(super) struct RequestQueue {
    /// Wakes the connection's task. `None` while the task runs.
    pub(super) waker: Option<Waker>,
    /// The newest requests. `None` until the handshake is complete.
    pub(super) batch: Option<Batch>,
    /// The timing of the batch's request with the earliest deadline; `None` while the batch is
    /// empty.
    batch_timing: Option<Timing>,
    is_closed: bool,
    /// Encoded requests that no write has taken yet.
    unsent: Vec<u8>,
    /// The earliest deadline of the unsent requests, including those in the batch.
    unsent_deadline: Option<Instant>,
    /// Encoded requests without a complete reply, oldest first.
    pending: VecDeque<PendingRequest>,
}

/// What the connection needs to know about a request to detect that the server has stalled.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) deadline: Instant,
    /// How many reads had returned data when the request was sent.
    pub(super) reads: u64,
}

struct PendingRequest {
    timing: Timing,
    command_count: usize,
    values: Vec<Value>,
    recipients: Recipients,
}

impl RequestQueue {
    pub(super) fn accepts_requests(&self) -> bool {
        !self.is_closed && self.unsent.len() <= MAX_UNSENT_BYTES
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.unsent_deadline.is_some()
    }

    /// True if the newest request is the only one without a reply.
    pub(super) fn has_lone_request(&self) -> bool {
        self.pending_count() == 1
    }

    /// The number of requests without a reply. A batch counts as one once it is encoded.
    fn pending_count(&self) -> usize {
        self.pending.len() + self.batch.as_ref().map_or(0, Batch::len)
    }

    pub(super) fn timings(&self) -> impl Iterator<Item = Timing> {
        self.pending
            .iter()
            .map(|pending| pending.timing)
            .chain(self.batch_timing)
    }

    /// Adds a request that cannot be combined. It ends the batch, so it overtakes no request.
    pub(super) fn push(&mut self, commands: &[Cmd], timing: Timing, on_reply: OnReply) {
        self.encode_batch();

        for command in commands {
            command.write_packed_command(&mut self.unsent);
        }
        self.pending.push_back(PendingRequest::new(
            timing,
            commands.len(),
            Recipients::One(on_reply),
        ));
        self.add_deadline(timing.deadline);
    }

    /// Lets `add` put a request into the batch.
    pub(super) fn push_to_batch(&mut self, timing: Timing, add: impl FnOnce(&mut Batch)) {
        self.add_deadline(timing.deadline);
        if self
            .batch_timing
            .is_none_or(|earliest| timing.deadline < earliest.deadline)
        {
            self.batch_timing = Some(timing);
        }

        let batch = self
            .batch
            .as_mut()
            .expect("locks use a connection only after its handshake");
        add(batch);
        if batch.is_full() {
            self.encode_batch();
        }
    }

    /// Puts a renewal into the batch. A batch sends its renewals first, so if it has a release, the
    /// renewal starts a new batch instead of overtaking that release.
    pub(super) fn push_renewal(&mut self, timing: Timing, renewal: PlainRenewal) {
        let has_releases = |batch: &Batch| !batch.releases.is_empty();
        if self.batch.as_ref().is_some_and(has_releases) {
            self.encode_batch();
        }
        self.push_to_batch(timing, |batch| batch.renewals.push(renewal));
    }

    /// Lets the unsent requests leave even after their deadlines, because they have only waited for
    /// a full socket. They are then no different from requests in the socket's own buffer.
    pub(super) fn exempt_unsent_from_deadline(&mut self) {
        if self.has_unsent() {
            self.unsent_deadline = Some(Instant::FAR);
        }
    }

    fn add_deadline(&mut self, deadline: Instant) {
        self.unsent_deadline = Some(self.unsent_deadline.unwrap_or(deadline).min(deadline));
    }

    fn encode_batch(&mut self) {
        if let Some(timing) = self.batch_timing.take()
            && let Some(batch) = &mut self.batch
        {
            batch.encode(&mut self.unsent, |command_count, recipients| {
                self.pending
                    .push_back(PendingRequest::new(timing, command_count, recipients));
            });
        }
    }

    /// Moves all unsent requests into the empty buffer `outgoing`. Fails if one of them has missed
    /// its deadline, which closes the connection.
    pub(super) fn take_unsent(
        &mut self,
        outgoing: &mut Vec<u8>,
        now: impl FnOnce() -> Instant,
    ) -> io::Result<()> {
        // The runtime was blocked past a deadline, so a claim may already have been released on
        // another connection. Sent now, it would take a lock that no task is waiting for.
        if self
            .unsent_deadline
            .is_some_and(|deadline| deadline <= now())
        {
            return Err(ErrorKind::TimedOut.into());
        }

        self.encode_batch();
        self.unsent_deadline = None;
        std::mem::swap(outgoing, &mut self.unsent);
        Ok(())
    }

    /// Takes the reply to one command, and adds the requests that it completes to `completed`.
    pub(super) fn on_value(
        &mut self,
        value: Value,
        completed: &mut VecDeque<Delivery>,
    ) -> io::Result<()> {
        // Redis replies in the order of the commands, so the value belongs to the oldest request.
        let oldest = self.pending.front_mut().ok_or(ErrorKind::InvalidData)?;
        if let Recipients::Script(script, _) = oldest.recipients
            && let Some(batch) = &mut self.batch
        {
            batch.on_script_reply(script, &value);
        }

        oldest.values.push(value);
        if oldest.values.len() == oldest.command_count
            && let Some(PendingRequest {
                values, recipients, ..
            }) = self.pending.pop_front()
        {
            recipients.split(Ok(values), |delivery| completed.push_back(delivery));
        }

        Ok(())
    }

    /// Rejects all later requests, and returns a queue with the current ones.
    pub(super) fn close(&mut self) -> RequestQueue {
        std::mem::replace(
            self,
            RequestQueue {
                is_closed: true,
                ..RequestQueue::default()
            },
        )
    }

    /// Reports an unknown outcome to each request, and lets the connection's task exit.
    pub(super) fn fail(mut self) {
        // Encoding moves the batch's requests to `pending`, so that they fail too.
        self.encode_batch();

        for pending in self.pending {
            pending
                .recipients
                .split(Err(NoReply::Unknown), Delivery::run);
        }
        self.waker.into_iter().for_each(Waker::wake);
    }
}

impl PendingRequest {
    fn new(timing: Timing, command_count: usize, recipients: Recipients) -> PendingRequest {
        PendingRequest {
            timing,
            command_count,
            values: Vec::with_capacity(command_count),
            recipients,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::{FirstClaim, PlainRelease};
    use super::super::connection::Values;
    use super::super::features::{DeleteIfEqual, ServerFeatures};
    use super::*;
    use leasehold_core::{ClaimId, LeaseTerms, ResourceName};
    use leasehold_wire::Space;
    use redis::Value::{Int, Nil, Okay};
    use std::sync::mpsc;
    use std::time::Duration;

    const TIMING: Timing = Timing {
        deadline: Instant::FAR,
        reads: 0,
    };
    const REDIS: ServerFeatures = ServerFeatures {
        keeps_order: true,
        may_batch: true,
        is_subscribed: true,
        delete_command: None,
    };

    struct Fixture {
        queue: RequestQueue,
        sender: mpsc::Sender<(Values, u32)>,
        replies: mpsc::Receiver<(Values, u32)>,
    }

    impl Fixture {
        fn new(features: ServerFeatures) -> Fixture {
            let batch = Some(Batch::new(Space::new("").unwrap(), features));
            let (sender, replies) = mpsc::channel();
            Fixture {
                queue: RequestQueue {
                    batch,
                    ..RequestQueue::default()
                },
                sender,
                replies,
            }
        }

        /// `+a` claims the lock `a`, `=a` renews it, `-a` releases it, and `?a` is another request for it.
        fn send(&mut self, requests: &str) {
            let ttl = Duration::from_secs(1);
            let terms = LeaseTerms {
                ttl,
                lock_delay: Duration::ZERO,
                entry_ttl: ttl,
                heartbeat_interval: ttl,
            };

            for (kind, name) in requests
                .split_whitespace()
                .map(|request| request.split_at(1))
            {
                let resource = ResourceName::new(name).unwrap();
                let claim = ClaimId::new(1, 1);
                let sender = self.sender.clone();
                let report = move |values, offset| sender.send((values, offset)).unwrap();

                if kind == "+" {
                    let request = FirstClaim {
                        resource,
                        claim,
                        terms,
                        on_reply: Box::new(report),
                    };
                    self.queue
                        .push_to_batch(TIMING, |batch| batch.claims.push(request));
                    continue;
                }

                let on_reply = Box::new(move |values| report(values, 0));
                if kind == "=" {
                    let request = PlainRenewal {
                        resource,
                        claim,
                        terms,
                        on_reply,
                    };
                    self.queue.push_renewal(TIMING, request);
                } else if kind == "-" {
                    let request = PlainRelease {
                        resource,
                        claim,
                        on_reply,
                    };
                    self.queue
                        .push_to_batch(TIMING, |batch| batch.releases.push(request));
                } else {
                    self.queue
                        .push(&[redis::cmd("PTTL").arg(name).clone()], TIMING, on_reply);
                }
            }
        }

        /// Returns the commands of one write, each with its lock, increment or number of keys.
        fn write(&mut self, requests: &str) -> String {
            self.send(requests);
            let mut bytes = Vec::new();
            self.queue
                .take_unsent(&mut bytes, || Instant::from_nanos(0))
                .unwrap();

            let describe = |command| {
                let args: Vec<String> = redis::from_redis_value(command).unwrap();
                match args[0].as_str() {
                    "INCR" => args[0].clone(),
                    "INCRBY" | "EVAL" | "EVALSHA" => format!("{} {}", args[0], args[2]),
                    _ => args[..2].join(" "),
                }
            };
            parse(&bytes).map(describe).collect::<Vec<_>>().join(", ")
        }

        fn receive(&mut self, replies: &str) -> Vec<(Vec<Value>, u32)> {
            let mut completed = VecDeque::new();
            for value in parse(replies.as_bytes()) {
                self.queue.on_value(value, &mut completed).unwrap();
            }

            completed.into_iter().for_each(Delivery::run);
            self.replies
                .try_iter()
                .map(|(values, offset)| (values.unwrap(), offset))
                .collect()
        }
    }

    fn parse(mut bytes: &[u8]) -> impl Iterator<Item = Value> {
        let mut parser = redis::Parser::new();
        std::iter::from_fn(move || parser.parse_value(&mut bytes).ok())
    }

    #[test]
    fn commands_keep_the_order_that_tokens_need() {
        let unsubscribed = ServerFeatures {
            is_subscribed: false,
            ..REDIS
        };
        let cluster = ServerFeatures {
            may_batch: false,
            ..REDIS
        };
        let redis_8 = ServerFeatures {
            delete_command: Some(DeleteIfEqual::DelEx),
            ..REDIS
        };

        for (features, requests, commands) in [
            (REDIS, "+a", "SET a, INCR"),
            (REDIS, "-a", "EVALSHA 4"),
            (REDIS, "+a -x +b -y", "EVALSHA 2, SET a, SET b, INCRBY 2"),
            (
                REDIS,
                "+a +b ?a +c",
                "SET a, SET b, INCRBY 2, PTTL a, SET c, INCR",
            ),
            (REDIS, "+a ?x -x", "SET a, INCR, PTTL x, EVALSHA 4"),
            (
                unsubscribed,
                "+a +b",
                "SET a, SET b, INCRBY 2, GET a, GET b",
            ),
            (
                cluster,
                "+a +b -x -y",
                "SET a, INCR, SET b, INCR, EVALSHA 4, EVALSHA 4",
            ),
            (
                redis_8,
                "+a -x +b -y",
                "DELEX x, DELEX y, SET a, SET b, INCRBY 2",
            ),
        ] {
            assert_eq!(Fixture::new(features).write(requests), commands);
        }
    }

    #[test]
    fn renewals_share_a_script_and_overtake_no_release() {
        for (requests, commands) in [
            ("=a", "EVALSHA 3"),
            ("=a +x =b -y", "EVALSHA 2, EVALSHA 4, SET x, INCR"),
            ("=a =b -a =a", "EVALSHA 2, EVALSHA 4, EVALSHA 3"),
        ] {
            assert_eq!(Fixture::new(REDIS).write(requests), commands);
        }
    }

    #[test]
    fn batch_has_at_most_64_requests() {
        let commands = Fixture::new(REDIS).write(&"-a ".repeat(130));

        assert_eq!(commands, "EVALSHA 64, EVALSHA 64, EVALSHA 2");
    }

    #[test]
    fn each_request_gets_its_own_replies() {
        let mut fixture = Fixture::new(ServerFeatures {
            is_subscribed: false,
            ..REDIS
        });
        fixture.write("-x -y +a +b");

        let replies = fixture.receive("*1\r\n:2\r\n_\r\n+OK\r\n:11\r\n:7\r\n:8\r\n");

        assert_eq!(replies[..2], [(vec![Int(1)], 0), (vec![Nil], 0)]);
        assert_eq!(
            replies[2..],
            [
                (vec![Nil, Int(10), Int(7)], 0),
                (vec![Okay, Int(10), Int(8)], 1)
            ]
        );
    }

    #[test]
    fn lost_reply_leaves_every_outcome_unknown() {
        let mut fixture = Fixture::new(REDIS);
        fixture.write("+a +b");
        assert_eq!(fixture.receive("+OK\r\n+OK\r\n"), []);
        fixture.write("-x -y");
        fixture.send("+c -z");

        fixture.queue.close().fail();

        let outcomes: Vec<_> = fixture
            .replies
            .try_iter()
            .map(|(values, _)| values)
            .collect();
        assert_eq!(outcomes, vec![Err(NoReply::Unknown); 6]);
    }

    #[test]
    fn error_of_script_decides_how_next_batch_is_sent() {
        for (code, next) in [
            ("NOSCRIPT", "EVAL 2"),
            ("BUSY", "EVALSHA 2"),
            ("CROSSSLOT", "EVALSHA 4, EVALSHA 4"),
        ] {
            let mut fixture = Fixture::new(REDIS);
            fixture.write("-x -y");

            let replies = fixture.receive(&format!("-{code} text\r\n"));

            assert_eq!(replies, [(vec![Nil], 0), (vec![Nil], 0)]);
            assert_eq!(fixture.write("-x -y"), next);
        }
    }
}
