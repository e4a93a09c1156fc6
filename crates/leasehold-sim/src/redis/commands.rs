//! Executes the commands of a connection on its server or sentinel.

use super::keyspace::{is_write, keys};
use super::resp::{Resp, bulk, error, ok};
use super::{Deployment, ServerId, scripts, wall_clock};
use crate::network;

impl Deployment {
    pub(super) fn execute(&mut self, session: u64, words: &[String]) -> Resp {
        let is_asking =
            std::mem::replace(&mut self.session(session).is_asking, words[0] == "ASKING");
        let names: Vec<&str> = words.iter().map(String::as_str).collect();
        match (&names[..], self.session(session).server) {
            (["CLIENT", "SETNAME", _] | ["SELECT", "0"] | ["ASKING"], _) => ok(),
            (["PING"], _) => Resp::Status("PONG".to_owned()),
            (["SUBSCRIBE", channel], _) => {
                self.session(session).channel = Some((*channel).to_owned());
                Resp::Push(vec![bulk("subscribe"), bulk(channel), Resp::Int(1)])
            }
            (["HELLO", "3"], None) => Resp::List(vec![bulk("mode"), bulk("sentinel")]),
            (["SENTINEL", "GET-MASTER-ADDR-BY-NAME", _], None) => {
                Resp::List(vec![bulk(self.primary(0).host()), bulk(6379)])
            }
            (_, None) => error(format_args!("ERR unknown command '{}'", names[0])),
            (["SCRIPT", "LOAD", source], Some(at)) => bulk(self.load(at, source)),
            (_, Some(at)) => self.describe(at, &names).unwrap_or_else(|| {
                let mut call = DataCall { at, is_asking, written: Vec::new() };
                let reply = self.access(&mut call, words);
                if let Some(offset) = self.replicate(at, call.written) {
                    self.session(session).offset = offset;
                }
                reply
            }),
        }
    }

    /// Executes the commands that describe a server. Returns `None` for all others.
    fn describe(&self, at: ServerId, words: &[&str]) -> Option<Resp> {
        let server = self.server(at);
        let version = if self.has_delex { "8.4.0" } else { "7.2.0" };
        let role = if server.accepts_writes { "master" } else { "replica" };
        Some(match (words, &self.slots) {
            (["HELLO", "3"], slots) => {
                let mode = if slots.is_some() { "cluster" } else { "standalone" };
                Resp::List(["version", version, "mode", mode, "role", role].map(bulk).into())
            }
            (["ROLE"], _) => Resp::List(vec![bulk(role)]),
            (["INFO", ..], _) => bulk(format_args!(
                "redis_version:{version}\r\nrun_id:{:02x}{:02x}{:04x}\r\nmaxmemory:0\r\n\
                 maxmemory_policy:noeviction\r\nconnected_slaves:{}\r\n",
                at.shard,
                at.index,
                server.run,
                self.shards[at.shard].replicas_of(at.index)
            )),
            (["COMMAND", "INFO", names @ ..], _) => {
                let info = |name: &&str| match *name {
                    "DELEX" if self.has_delex => Resp::List(vec![bulk("delex")]),
                    _ => Resp::Nil,
                };
                Resp::List(names.iter().map(info).collect())
            }
            (["CLUSTER", "INFO"], Some(_)) => bulk("cluster_state:ok\r\n"),
            (["CLUSTER", "SLOTS"], Some(slots)) => self.slot_ranges(at, slots),
            _ => return None,
        })
    }

    fn load(&mut self, at: ServerId, source: &str) -> String {
        let digest = scripts::load(source);
        self.server_mut(at).scripts.insert(digest.clone());
        digest
    }

    fn access(&mut self, call: &mut DataCall, words: &[String]) -> Resp {
        if let Some(redirect) = self.redirect(call.at, keys(words), call.is_asking) {
            return redirect;
        }
        let digest = match words[0].as_str() {
            "EVAL" => self.load(call.at, &words[1]),
            "EVALSHA" if self.server(call.at).scripts.contains(&words[1]) => words[1].clone(),
            "EVALSHA" => return error("NOSCRIPT No matching script"),
            _ => return self.apply(call, words),
        };
        scripts::run(&digest, words, |words| {
            match self.redirect(call.at, keys(words), call.is_asking) {
                Some(_) => {
                    error("ERR Script attempted to access a non local key in a cluster node")
                }
                None => self.apply(call, words),
            }
        })
    }

    fn apply(&mut self, call: &mut DataCall, words: &[String]) -> Resp {
        if let [name, channel, message] = words
            && name == "PUBLISH"
        {
            return Resp::Int(self.publish(Some(call.at), channel, message));
        }
        let server = self.server_mut(call.at);
        if is_write(&words[0]) {
            if !server.accepts_writes {
                return error("READONLY You can't write against a read only replica.");
            }
            call.written.extend_from_slice(keys(words));
        }
        server.keys.execute(words, wall_clock())
    }

    /// Sends a write to the server's replicas, if it has any, and returns its offset.
    pub(super) fn replicate(&mut self, at: ServerId, keys: Vec<String>) -> Option<u64> {
        let shard = &mut self.shards[at.shard];
        if keys.is_empty() || shard.servers.len() == 1 || shard.primary != at.index {
            return None;
        }
        shard.replicate(keys, network::replication_arrival(at.shard));
        Some(shard.offset)
    }

    /// Publishes on a server, or on the sentinels for `None`. Returns the number of subscribers.
    pub(super) fn publish(&mut self, at: Option<ServerId>, channel: &str, message: &str) -> i64 {
        let is_broadcast =
            self.slots.is_some() && at.is_some_and(|at| at == self.primary(at.shard));
        let subscribers = self.sessions.iter().filter(|(_, session)| {
            (is_broadcast || session.server == at) && session.channel.as_deref() == Some(channel)
        });
        let subscribers: Vec<u64> = subscribers.map(|(id, _)| *id).collect();
        let push = Resp::Push(["message", channel, message].map(bulk).into());
        subscribers.iter().for_each(|session| self.queue(*session, &push));
        subscribers.len() as i64
    }
}

/// The state of one client command, shared with the commands that its script calls.
struct DataCall {
    at: ServerId,
    is_asking: bool,
    written: Vec<String>,
}
