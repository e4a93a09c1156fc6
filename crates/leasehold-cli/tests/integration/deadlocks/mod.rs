//! A cycle of certain waits fails one of them, and no other wait fails.

mod agents;
#[cfg(target_os = "linux")]
mod runs;
#[cfg(feature = "_servers")]
mod stores;

use crate::support::agent::{Agent, Connection};
use serde_json::{Value, json};
use std::sync::Barrier;
use std::thread;

fn mutex(name: &str) -> Value {
    json!({"name": name})
}

fn reader(name: &str) -> Value {
    json!({"name": name, "shared": true})
}

fn writer(name: &str) -> Value {
    json!({"name": name, "shared": false})
}

fn permits(name: &str, count: u32, capacity: u32) -> Value {
    json!({"name": name, "permits": [count, capacity]})
}

fn pool(name: &str, size: u32) -> Value {
    json!({"name": name, "members": Vec::from_iter((0..size).map(|member| member.to_string()))})
}

fn with(mut request: Value, field: &str, value: impl Into<Value>) -> Value {
    request[field] = value.into();
    request
}

/// A thread of a client. Those with different labels meet only in the store.
struct Actor {
    connection: Connection,
    /// Its holds, as `waiting` names them.
    holds: Vec<Value>,
    grants: Vec<Value>,
}

impl Actor {
    fn new(agent: &Agent, label: &str) -> Actor {
        Actor {
            connection: agent.connect(json!({"waits": true, "label": label})),
            holds: Vec::new(),
            grants: Vec::new(),
        }
    }

    fn hold(&mut self, request: &Value) {
        let grant = self.connection.acquire(request.clone());
        let name = match (request["name"].as_str(), grant["member"].as_str()) {
            (Some(pool), Some(member)) => json!(format!("{pool}:{member}")),
            (Some(name), None) => json!(name),
            (None, _) => request["names"][0].clone(),
        };

        let hold = json!({"name": name, "token": grant["token"], "certain": true});
        self.holds.push(hold);
        self.grants.push(grant);
    }

    /// Starts an acquire that blocks its holds, and returns its id.
    fn wait_for(&mut self, request: &Value, is_certain: bool) -> u64 {
        let id = self.connection.send("acquire", request.clone());
        let waiting = json!({"wait": id, "certain": is_certain, "holds": self.holds});
        let response = self.connection.request("waiting", waiting);
        assert_eq!(response.as_object().unwrap().len(), 1, "{response}");
        id
    }

    /// Awaits the end of a wait, and then releases all. Returns the message if it was a victim.
    fn finish(&mut self, id: u64) -> Option<String> {
        let response = self.connection.response(id);
        if response["token"].is_string() {
            self.grants.push(response.clone());
        }
        self.release_all();

        let error = response["error"].as_str()?;
        assert_eq!(error, "deadlock", "{response}");
        Some(response["message"].as_str().unwrap().to_owned())
    }

    fn release_all(&mut self) {
        self.holds.clear();
        for grant in std::mem::take(&mut self.grants) {
            let was_held = self.connection.release(&grant);
            assert!(was_held, "{grant}: {:?}", self.connection.unread());
        }
    }
}

/// Each actor holds its first lock, and then waits for its second. Returns the victims' messages.
fn play_ring(agent: &Agent, labels: &[&str], pairs: &[(Value, Value)]) -> Vec<String> {
    let all_hold = Barrier::new(pairs.len());
    let play = |label: &str, (first, second): &(Value, Value)| {
        let mut actor = Actor::new(agent, label);
        actor.hold(first);
        all_hold.wait();
        let id = actor.wait_for(second, true);
        actor.finish(id)
    };

    thread::scope(|scope| {
        let actors = labels.iter().cycle().zip(pairs);
        let actors = actors.map(|(label, pair)| scope.spawn(|| play(label, pair)));
        let actors: Vec<_> = actors.collect();
        let ends = actors.into_iter().map(|actor| actor.join().unwrap());
        ends.flatten().collect()
    })
}

fn crossed(one: &str, other: &str) -> Vec<(Value, Value)> {
    vec![(mutex(one), mutex(other)), (mutex(other), mutex(one))]
}

/// Plays one deadlock of each kind, side by side.
fn check_each_kind(agent: &Agent) {
    let set = json!({"names": ["set:1", "set:2"]});
    let rings = [
        crossed("a", "b"),
        vec![(mutex("own"), mutex("own"))],
        vec![(set, mutex("set:2"))],
        vec![(reader("upgrade"), writer("upgrade"))],
        vec![(permits("all", 1, 3), permits("all", 1, 3)); 3],
        vec![(pool("gpu", 2), pool("gpu", 2)); 2],
        vec![
            (mutex("m"), writer("r")),
            (reader("r"), permits("s", 2, 3)),
            (permits("s", 2, 3), pool("p", 1)),
            (pool("p", 1), mutex("m")),
        ],
    ];

    thread::scope(|scope| {
        for ring in &rings {
            scope.spawn(move || {
                let victims = play_ring(agent, &["1", "2", "3", "4"], ring);
                assert_eq!(victims.len(), 1, "{ring:?}: {victims:?}");
            });
        }
        for ahead in [writer("queue:1"), mutex("queue:2")] {
            scope.spawn(move || check_reader_behind(agent, &ahead));
        }
    });
}

/// A reader asks for its lock again, behind an exclusive waiter that holds nothing.
fn check_reader_behind(agent: &Agent, ahead: &Value) {
    let name = ahead["name"].as_str().unwrap();
    let [mut nested, mut other] = ["nested", "ahead"].map(|label| Actor::new(agent, label));
    nested.hold(&reader(name));
    let ahead_id = other.wait_for(ahead, true);
    wait_until_queued(&mut nested, name, 1);

    let id = nested.wait_for(&reader(name), true);

    let message = nested.finish(id).expect("the reader is the victim");
    assert!(message.contains("queued behind"), "{message}");
    assert_eq!(other.finish(ahead_id), None);
}

fn wait_until_queued(actor: &mut Actor, name: &str, count: usize) {
    crate::support::wait_for("the waiters", || {
        let lock = actor.connection.request("inspect", mutex(name));
        (lock["lock"]["waiters"].as_array()?.len() == count).then_some(())
    });
}
