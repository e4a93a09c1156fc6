//! Executes the commands of a connection on its server or sentinel.
//!
//! This is the part of the simulated Redis above the data: handshakes, `INFO`, scripts, Pub/Sub,
//! Cluster redirects and replication. The commands on keys are in `keyspace`. A session without a
//! server is connected to a sentinel.

use super::keyspace::{is_write, keys};
use super::resp::{Resp, bulk, error, ok};
use super::{Deployment, ServerId, scripts, wall_clock};
use crate::executor::now;
use crate::fault::FaultKind;
use crate::guarantee::Guarantee;
use crate::{history, network};

/// The sentinel that `StaleSentinel` affects.
const STALE_SENTINEL: usize = 0;

/// The sentinel that leads planned failovers. Clients ask it last.
const LEADING_SENTINEL: usize = 2;

impl Deployment {
    pub(super) fn execute(&mut self, session: u64, args: &[String]) -> Resp {
        // `ASKING` applies only to the command that follows it.
        let is_asking =
            std::mem::replace(&mut self.session(session).is_asking, args[0] == "ASKING");
        let parts: Vec<&str> = args.iter().map(String::as_str).collect();
        match (&parts[..], self.session(session).server) {
            (["CLIENT", "SETNAME", _] | ["SELECT", "0"] | ["ASKING"], _) => ok(),
            (["PING"], _) => Resp::Status("PONG".to_owned()),
            (["SUBSCRIBE", _], Some(_)) if !self.has_pub_sub => error("ERR unsupported command"),
            (["SUBSCRIBE", channel], _) => {
                self.session(session).channels.insert((*channel).to_owned());
                Resp::Push(vec![bulk("subscribe"), bulk(channel), Resp::Int(1)])
            }
            (["UNSUBSCRIBE", channel], _) => {
                self.session(session).channels.remove(*channel);
                Resp::Push(vec![bulk("unsubscribe"), bulk(channel), Resp::Int(1)])
            }
            (["HELLO", "3"], None) => Resp::List(vec![bulk("mode"), bulk("sentinel")]),
            (["SENTINEL", "GET-MASTER-ADDR-BY-NAME", _], None) => {
                let is_stale = self.session(session).sentinel == Some(STALE_SENTINEL)
                    && !network::active_faults(|fault| fault.kind == FaultKind::StaleSentinel)
                        .is_empty();
                let primary = if is_stale {
                    ServerId { shard: 0, index: 0 }
                } else {
                    self.outdated_primary.unwrap_or(self.primary(0))
                };
                Resp::List(vec![bulk(primary.host()), bulk(6379)])
            }
            (["SENTINEL", "REPLICAS", _], None) => self.list_replicas(session),
            (_, None) => error(format_args!("ERR unknown command '{}'", parts[0])),
            (["SCRIPT", "LOAD", source], Some(id)) => bulk(self.load_script(id, source)),
            (_, Some(id)) => self.execute_info(id, &parts).unwrap_or_else(|| {
                let mut call = CallContext {
                    server: id,
                    is_asking,
                    written_keys: Vec::new(),
                };
                self.save_snapshot_if_due(id);
                self.evict_locks(&mut call, args);
                let reply = self.execute_data(&mut call, args);
                if let Some(offset) = self.replicate(id, call.written_keys) {
                    self.session(session).offset = offset;
                }
                reply
            }),
        }
    }

    /// Lists the running replicas. Only the sentinel that leads a failover knows its choice.
    fn list_replicas(&self, session: u64) -> Resp {
        let is_leader = self.sessions[&session].sentinel == Some(LEADING_SENTINEL);
        let selected = self.selected_replica.filter(|_| is_leader);
        let others = self.replicas_of(0).filter(|id| Some(*id) != selected);

        let entry = |id: ServerId, flags: &str| {
            let host = id.host();
            let fields = format!("ip {host} port 6379 flags {flags} last-ok-ping-reply 0");
            Resp::List(fields.split(' ').map(bulk).collect())
        };
        let selected = selected.map(|id| entry(id, "slave,promoted"));
        let others = others.map(|id| entry(id, "slave"));
        Resp::List(selected.into_iter().chain(others).collect())
    }

    pub(super) fn replicas_of(&self, shard: usize) -> impl Iterator<Item = ServerId> {
        let servers = self.shards[shard].servers.iter().enumerate();
        servers
            .filter(|(_, server)| server.is_replica())
            .map(move |(index, _)| ServerId { shard, index })
    }

    /// The lines of `INFO` for the replicas that follow a server.
    fn replica_lines(&self, id: ServerId) -> String {
        let shard = &self.shards[id.shard];
        let lag = shard.silence().as_secs();
        let line = |index| format!("slave{index}:ip=replica,port=6379,state=online,lag={lag}\r\n");
        (0..shard.replica_count(id.index)).map(line).collect()
    }

    /// Executes the commands that describe a server. Returns `None` for all others.
    fn execute_info(&self, id: ServerId, args: &[&str]) -> Option<Resp> {
        let server = self.server(id);
        let version = if self.has_delex { "8.4.0" } else { "7.2.0" };
        let role = if server.accepts_writes {
            "master"
        } else {
            "replica"
        };
        let memory = if self.evicts_locks {
            "maxmemory:1\r\nmaxmemory_policy:volatile-lru\r\nevicted_keys:1"
        } else {
            "maxmemory:0\r\nmaxmemory_policy:noeviction"
        };
        let persists = server.persists.unwrap_or(u32::MAX);
        Some(match (args, &self.slots) {
            (["HELLO", "3"], slots) => {
                let mode = if slots.is_some() {
                    "cluster"
                } else {
                    "standalone"
                };
                Resp::List(
                    ["version", version, "mode", mode, "role", role]
                        .map(bulk)
                        .into(),
                )
            }
            (["ROLE"], _) => Resp::List(vec![bulk(role)]),
            (["INFO", ..], _) => bulk(format_args!(
                "redis_version:{version}\r\nrun_id:{:02x}{:02x}{:04x}{}\r\n{memory}\r\n\
                 connected_slaves:{}\r\n{}\
                 uptime_in_seconds:{}\r\ncmdstat_flushdb:calls={}\r\nsecond_repl_offset:{}\r\n\
                 cmdstat_persist:calls={persists}\r\ncmdstat_time:calls={persists}\r\n",
                id.shard,
                id.index,
                server.restarts,
                self.run_id_suffix,
                self.shards[id.shard].replica_count(id.index),
                self.replica_lines(id),
                server.uptime().as_secs(),
                server.flushes,
                // All but the first server have begun as replicas.
                if id.index == 0 { -1 } else { 1 }
            )),
            (["COMMAND", "INFO", names @ ..], _) => {
                let info = |name: &&str| match *name {
                    "DELEX" if self.has_delex => Resp::List(vec![bulk("delex")]),
                    _ => Resp::Nil,
                };
                Resp::List(names.iter().map(info).collect())
            }
            (["CLUSTER", "INFO"], Some(_)) => bulk("cluster_state:ok\r\n"),
            (["CLUSTER", "NODES"], Some(_)) => self.cluster_nodes(id),
            (["CLUSTER", "SLOTS"], Some(slots)) => self.slot_ranges(id, slots),
            _ => return None,
        })
    }

    /// Evicts a lock just before each command that names it, which is the worst moment.
    fn evict_locks(&mut self, call: &mut CallContext, args: &[String]) {
        if !self.evicts_locks || !self.server(call.server).accepts_writes {
            return;
        }

        for lock in keys(args).iter().filter(|key| !key.contains('\u{1}')) {
            if self.server_mut(call.server).keys.0.remove(lock).is_some() {
                call.written_keys.push(lock.clone());
            }
        }
    }

    fn load_script(&mut self, id: ServerId, source: &str) -> String {
        let digest = scripts::load(source);
        self.server_mut(id).scripts.insert(digest.clone());
        digest
    }

    fn execute_data(&mut self, call: &mut CallContext, args: &[String]) -> Resp {
        if let Some(redirect) = self.redirect(call.server, keys(args), call.is_asking) {
            return redirect;
        }
        let digest = match args[0].as_str() {
            "EVAL" => self.load_script(call.server, &args[1]),
            "EVALSHA" if self.server(call.server).scripts.contains(&args[1]) => args[1].clone(),
            "EVALSHA" => return error("NOSCRIPT No matching script"),
            _ => return self.apply_command(call, args),
        };

        let reply = scripts::run(&digest, args, |args| {
            match self.redirect(call.server, keys(args), call.is_asking) {
                Some(_) => {
                    error("ERR Script attempted to access a non local key in a cluster node")
                }
                None => self.apply_command(call, args),
            }
        });
        self.record_recovery(call.server, args, &reply);
        reply
    }

    fn apply_command(&mut self, call: &mut CallContext, args: &[String]) -> Resp {
        if let [name, channel, message] = args
            && name == "PUBLISH"
        {
            return Resp::Int(self.publish(Some(call.server), channel, message));
        }
        if let [name, subcommand, channel] = args
            && name == "PUBSUB"
            && subcommand == "NUMSUB"
        {
            let count = self.subscriber_count(Some(call.server), channel);
            return Resp::List(vec![bulk(channel), Resp::Int(count)]);
        }
        if args[0] == "INFO" {
            let info = self.execute_info(call.server, &["INFO"]);
            return info.expect("INFO describes a server");
        }
        self.check_vote(call.server, args);

        let server = self.server_mut(call.server);
        if let Some(persists) = server.persists.as_mut().filter(|_| args[0] == "PERSIST") {
            *persists += 1;
        }
        if is_write(&args[0]) {
            if !server.accepts_writes {
                return error("READONLY You can't write against a read only replica.");
            }
            call.written_keys.extend_from_slice(keys(args));
        }
        server.keys.execute(args, wall_clock())
    }

    /// Reports a *vote*, a command that gives a lock to a claim, on a Redlock server that must not
    /// vote. After a restart or a flush, a server may have forgotten votes that still count.
    fn check_vote(&mut self, id: ServerId, args: &[String]) {
        let is_redlock = self.shards.len() > 1 && self.slots.is_none();
        // Servers that have all lost their data look like new ones, so clients cannot know to wait.
        let has_lost_everything = self.flushed_shards.len() == self.shards.len();
        let server = self.server_mut(id);
        // A vote creates a lock's key. The library's other keys contain the character U+0001.
        let is_vote = is_redlock
            && args[0] == "SET"
            && !args[1].contains('\u{1}')
            && server.keys.get(&args[1], wall_clock()).is_none();

        server.has_voted |= is_vote;
        if is_vote && now() < server.quarantined_until && !has_lost_everything {
            history::report(
                Guarantee::Quarantine,
                format!("server {} votes too early", id.shard),
            );
        }
    }

    /// Sends a write to the server's replicas, if it has any, and returns its offset.
    pub(super) fn replicate(&mut self, id: ServerId, keys: Vec<String>) -> Option<u64> {
        let shard = &mut self.shards[id.shard];
        if keys.is_empty() || shard.servers.len() == 1 || shard.primary != id.index {
            return None;
        }
        shard.replicate(keys, network::replication_arrival(id.shard));
        Some(shard.offset)
    }

    /// Publishes on a server, or on the sentinels for `None`. Counts only its own subscribers.
    pub(super) fn publish(&mut self, id: Option<ServerId>, channel: &str, message: &str) -> i64 {
        // In a Cluster, a primary's message reaches the subscribers of all nodes.
        let is_broadcast =
            self.slots.is_some() && id.is_some_and(|id| id == self.primary(id.shard));
        let subscribers = self.sessions.iter().filter(|(_, session)| {
            (is_broadcast || session.server == id) && session.channels.contains(channel)
        });
        let subscribers: Vec<u64> = subscribers.map(|(id, _)| *id).collect();
        let push = Resp::Push(["message", channel, message].map(bulk).into());
        subscribers
            .iter()
            .for_each(|session| self.queue_reply(*session, &push));

        self.subscriber_count(id, channel)
    }

    fn subscriber_count(&self, id: Option<ServerId>, channel: &str) -> i64 {
        let sessions = self.sessions.values();
        sessions
            .filter(|session| session.server == id && session.channels.contains(channel))
            .count() as i64
    }
}

/// The state of one client command, shared with the commands that its script calls.
struct CallContext {
    server: ServerId,
    is_asking: bool,
    written_keys: Vec<String>,
}
