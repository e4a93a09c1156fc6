//! The messages of the agent: one JSON object a line. `docs/agent.md` describes each.

use leasehold::{Client, Durability, Error, ErrorKind, LockSet};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

/// The newest version of the messages that this agent speaks. It speaks all earlier ones too.
pub const VERSION: u64 = 1;

/// The ttl of a lock if the client names none.
const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// A request, with the id that its answer repeats.
#[derive(Debug, Deserialize)]
pub struct AgentRequest {
    /// The id.
    pub id: u64,
    /// The request itself.
    #[serde(flatten)]
    pub verb: AgentVerb,
}

/// The id of a request that cannot be read otherwise.
#[derive(Debug, Deserialize)]
struct RequestId {
    id: u64,
}

/// A request of a client.
#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum AgentVerb {
    /// Begins the connection.
    Hello(Hello),
    /// Takes a lock.
    Acquire(Box<AcquireOrder>),
    /// Asks how long a lock is held for sure.
    Check {
        /// The id of its `acquire`.
        hold: u64,
        /// Counts the lock's `max_hold_ms` anew from here.
        max_hold_ms: Option<u64>,
    },
    /// Keeps one permit of a lock, so that a writer becomes a reader.
    Downgrade {
        /// The id of its `acquire`.
        hold: u64,
    },
    /// Ends a lock, a wait or a watch.
    Release {
        /// The id of the request that began it.
        hold: u64,
    },
    /// Lists the locks of the store.
    List,
    /// Shows the holders and waiters of a lock.
    Inspect {
        /// The lock.
        name: String,
    },
    /// Reports each change of the holders.
    Watch {
        /// The lock.
        name: String,
    },
    /// Takes a lock away from its holders.
    Revoke {
        /// The lock.
        name: String,
    },
    /// Changes how many permits a semaphore has while it is in use.
    Resize {
        /// The semaphore.
        name: String,
        /// How many it has from now on.
        permits: u32,
    },
}

/// The first request of a connection.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Hello {
    /// The newest version of the messages that the client speaks.
    pub version: u64,
    /// The store; without it, the agent's own.
    pub url: Option<String>,
    /// The database that serves while the store is down.
    pub fallback: Option<String>,
    /// True if no database is to serve, also if the agent has one. Agents of earlier versions ignore
    /// this.
    pub no_fallback: bool,
    /// The client's label for `leasehold list`.
    pub label: Option<String>,
    /// The client's program.
    pub program: Option<String>,
    /// The client's process, as it sees itself.
    pub pid: Option<u32>,
}

/// The lock that a client wants. An option that this agent does not know is an error.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AcquireOrder {
    /// The name of the lock.
    pub name: String,
    /// Several locks at once, instead of `name`.
    pub names: Vec<String>,
    /// How many permits of how many, for a semaphore.
    pub permits: Option<(u32, u32)>,
    /// For a read-write lock: true for a reader, false for a writer.
    pub shared: Option<bool>,
    /// How long the store keeps the lock without a renewal.
    pub ttl_ms: Option<u64>,
    /// How long to wait; `None` waits without a limit.
    pub wait_ms: Option<u64>,
    /// How long the lock lasts at most.
    pub max_hold_ms: Option<u64>,
    /// After a release, others wait until so long after the grant.
    pub min_hold_ms: u64,
    /// After a loss, others wait for so much longer.
    pub lock_delay_ms: u64,
    /// The lock ends if the client does not check it for so long.
    pub silence_ms: Option<u64>,
    /// How many replicas must have the lock.
    pub replicas: u8,
    /// Whether the server's disk must have the lock.
    pub fsync: bool,
}

impl AcquireOrder {
    /// Returns the ttl of the lock.
    pub fn ttl(&self) -> Duration {
        self.ttl_ms.map_or(DEFAULT_TTL, Duration::from_millis)
    }

    /// Returns the locks with their terms. The agent itself keeps `max_hold_ms`, so that a client
    /// can change it.
    ///
    /// # Errors
    /// An illegal name, a store without this kind of lock, and options that contradict each other.
    pub fn locks(&self, client: &Client) -> Result<LockSet, Error> {
        let durability = match self.replicas {
            0 if self.fsync => Durability::Fsync,
            0 => Durability::Server,
            replicas => Durability::Replicas(replicas),
        };
        let locks = match self {
            AcquireOrder { names, permits: None, shared: None, .. } if !names.is_empty() => {
                client.lock_all(names)?
            }
            AcquireOrder { names, .. } if !names.is_empty() => {
                return Err(Error::config(
                    "several locks at once are mutexes: leave permits and shared out",
                ));
            }
            AcquireOrder { name, permits: Some((wanted, all)), shared: None, .. } => {
                client.semaphore(name, *all)?.permits(*wanted).into()
            }
            AcquireOrder { permits: Some(_), .. } => {
                return Err(Error::config("a lock has permits or readers, not both"));
            }
            AcquireOrder { name, shared: Some(true), .. } => client.rw_lock(name)?.read().into(),
            AcquireOrder { name, shared: Some(false), .. } => client.rw_lock(name)?.write().into(),
            AcquireOrder { name, .. } => client.mutex(name)?.into(),
        };
        Ok(locks.with(|lock| {
            let lock = lock
                .ttl(self.ttl())
                .min_hold(Duration::from_millis(self.min_hold_ms))
                .lock_delay(Duration::from_millis(self.lock_delay_ms))
                .durable(durability);
            // After a loss, the delay must keep the tasks of this client out too.
            if self.lock_delay_ms > 0 { lock.local_queue(false) } else { lock }
        }))
    }
}

/// The message that a lock was lost.
pub fn lost(hold: u64, why: &str) -> String {
    json!({"lost": hold, "why": why}).to_string()
}

/// The answer to a request that failed.
pub fn failure(id: u64, error: &Error) -> Value {
    let kind = match error.kind() {
        ErrorKind::Config => "config",
        ErrorKind::Lost => "lost",
        ErrorKind::Permission => "permission",
        ErrorKind::Unsupported => "unsupported",
        _ => "unavailable",
    };
    // The debug text has the causes too.
    json!({"id": id, "error": kind, "message": format!("{error:?}")})
}

/// The answer to a line that is no request. It has an id only if the line had one.
pub fn unreadable(line: &[u8], error: &serde_json::Error) -> Value {
    let mut answer = json!({"error": "config", "message": error.to_string()});
    if let Ok(RequestId { id }) = serde_json::from_slice(line) {
        answer["id"] = id.into();
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<AgentRequest, serde_json::Error> {
        serde_json::from_str(line)
    }

    #[test]
    fn a_request_of_an_older_client_is_read_and_the_rest_has_its_defaults() {
        let request = read(r#"{"id":2,"do":"acquire","name":"a","ttl_ms":500}"#).unwrap();

        let AgentVerb::Acquire(order) = request.verb else { panic!("{:?}", request.verb) };
        assert_eq!(
            (request.id, order.name.as_str(), order.ttl()),
            (2, "a", Duration::from_millis(500))
        );
        assert_eq!((order.wait_ms, order.permits, order.lock_delay_ms), (None, None, 0));
    }

    #[test]
    fn an_unknown_option_of_a_lock_is_an_error_and_one_of_hello_is_not() {
        let line = r#"{"id":2,"do":"acquire","name":"a","colour":1}"#;
        let answer = unreadable(line.as_bytes(), &read(line).unwrap_err());

        assert_eq!(answer["id"], 2);
        assert!(answer["message"].as_str().unwrap().contains("colour"), "{answer}");
        assert!(read(r#"{"id":1,"do":"hello","version":9,"colour":1}"#).is_ok());
    }

    #[test]
    fn the_id_of_a_request_with_half_a_character_is_found() {
        let line = r#"{"id":7,"do":"acquire","name":"\ud800"}"#;

        assert_eq!(unreadable(line.as_bytes(), &read(line).unwrap_err())["id"], 7);
    }
}
