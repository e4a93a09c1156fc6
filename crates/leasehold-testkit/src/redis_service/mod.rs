//! A mock of a proxy or a managed service: real Redis servers behind one restriction.
//!
//! The endpoint reads each pipeline of a client. `route` forwards, changes or rejects each command
//! as the `Restriction` demands, and `State::execute` collects the replies in order.

mod lua54;
mod resp;

use crate::redis::RedisServer;
use resp::{Args, Backend, bulk_strings, read_value};
use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// How a service differs from Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// Two shards. Each command goes to the shard of its first key, and one without a key is
    /// rejected, as by Envoy.
    FirstKeyRouting {
        /// False if the whole key is hashed even if it has a `{tag}`.
        has_hash_tags: bool,
    },
    /// A script whose keys have different hash tags gets this error, as on Redis Enterprise.
    OneSlot(&'static str),
    /// A script that calls this command gets [`REJECTION`], as for `PUBLISH` on ElastiCache
    /// Serverless.
    NotInScripts(&'static str),
    /// Scripts run on `lua5.4`, and may use only the keys that they declare, as on Dragonfly.
    Lua54,
    /// A command without a key, except `PING`, closes the connection, as in twemproxy.
    ClosesOnKeyless,
    /// The reply to `HELLO` has this additional field, and `INFO` is rejected.
    NamedInHello(&'static str),
    /// `INFO` lacks the fields that begin with this, as those for `maxmemory` on Redis Cloud.
    HiddenInInfo(&'static str),
}

/// The error of [`Restriction::NotInScripts`].
pub const REJECTION: &str = "ERR Script attempted to access keys that do not hash to the same slot";

const KEYLESS_COMMANDS: [&str; 9] = [
    "ACL",
    "CLIENT",
    "COMMAND",
    "CONFIG",
    "HELLO",
    "INFO",
    "SCRIPT",
    "SELECT",
    "SUBSCRIBE",
];

/// The mock service. Its servers are killed on drop.
pub struct RedisService {
    /// The servers behind the endpoint.
    pub shards: Vec<RedisServer>,
    port: u16,
    state: Arc<Mutex<State>>,
}

/// Locked for each pipeline, which makes the scripts on `lua5.4` atomic.
#[derive(Default)]
struct State {
    /// The loaded scripts, by their hashes.
    sources: HashMap<Vec<u8>, Vec<u8>>,
    /// The scripts that have run without an error.
    executed: BTreeSet<Vec<u8>>,
    lua: Option<lua54::Interpreter>,
}

impl RedisService {
    /// Starts the servers and the endpoint.
    pub fn start(restriction: Restriction) -> RedisService {
        let count = if matches!(restriction, Restriction::FirstKeyRouting { .. }) {
            2
        } else {
            1
        };
        let start = |_| RedisServer::start_with(&["--appendonly", "yes"]);
        let shards: Vec<RedisServer> = (0..count).map(start).collect();
        let ports: Vec<u16> = shards.iter().map(RedisServer::port).collect();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let lua = (restriction == Restriction::Lua54).then(lua54::Interpreter::start);
        let state = Arc::new(Mutex::new(State {
            lua,
            ..State::default()
        }));
        let shared = Arc::downgrade(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (Some(state), ports) = (shared.upgrade(), ports.clone()) else {
                    return;
                };
                thread::spawn(move || {
                    // An error closes the connection, which the client notices.
                    let _ = serve(&client, restriction, &ports, &state);
                    client.shutdown(Shutdown::Both)
                });
            }
        });
        RedisService {
            shards,
            port,
            state,
        }
    }

    /// The endpoint's port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The URL for tests that are not about a loss of data, which need no pause on a new server.
    pub fn url(&self) -> String {
        self.plain_url() + "?recovery=off"
    }

    /// The URL without options.
    pub fn plain_url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// True if this script has run without an error.
    pub fn has_executed(&self, source: &str) -> bool {
        self.state
            .lock()
            .unwrap()
            .executed
            .contains(source.as_bytes())
    }
}

impl Drop for RedisService {
    fn drop(&mut self) {
        self.state.lock().unwrap().lua = None;
    }
}

fn serve(
    mut client: &TcpStream,
    restriction: Restriction,
    ports: &[u16],
    state: &Mutex<State>,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let backends = ports.iter().map(|port| Backend::connect(*port, client));
    let backends = backends.collect::<io::Result<Vec<_>>>()?;
    let mut requests = BufReader::with_capacity(1 << 16, client);
    loop {
        let mut pipeline = Vec::new();
        while pipeline.is_empty() || !requests.buffer().is_empty() {
            pipeline.push(bulk_strings(&read_value(&mut requests)?)?);
        }
        let replies = state
            .lock()
            .unwrap()
            .execute(pipeline, restriction, &backends)?;
        client.write_all(&replies)?;
    }
}

enum Route<'a> {
    Sent(&'a Backend),
    Rejected(&'static str),
    /// The request waits for the interpreter, or for an earlier script.
    Deferred,
}

impl State {
    /// Sends a whole pipeline before it reads the replies, which is much faster on a busy machine.
    fn execute(
        &mut self,
        mut pipeline: Vec<Args>,
        restriction: Restriction,
        backends: &[Backend],
    ) -> io::Result<Vec<u8>> {
        let mut routes = Vec::new();
        for args in &mut pipeline {
            // Turn `EVALSHA` into `EVAL`, so that the restrictions can see and change the source.
            if let (b"EVALSHA", Some(source)) = (
                &*args[0],
                args.get(1).and_then(|hash| self.sources.get(hash)),
            ) {
                args[0] = b"EVAL".to_vec();
                args[1] = source.clone();
            }
            routes.push(match routes.last() {
                Some(Route::Deferred) => Route::Deferred,
                _ => route(args, restriction, backends)?,
            });
        }
        let mut replies = Vec::new();
        for (args, route) in pipeline.into_iter().zip(routes) {
            let is_script = args[0] == b"EVAL";
            let mut reply = match (route, &mut self.lua) {
                (Route::Sent(backend), _) => backend.receive()?,
                (Route::Rejected(text), _) => format!("-{text}\r\n").into_bytes(),
                (Route::Deferred, Some(lua)) if is_script => lua.eval(&args, &backends[0])?,
                (Route::Deferred, _) => backends[0].request(&args)?,
            };
            if let Restriction::NamedInHello(field) = restriction
                && args[0] == b"HELLO"
            {
                // The reply starts with `%` and the map's length, a single digit. Add one field.
                reply[1] += 1;
                reply.extend(format!("+{field}\r\n+1.0\r\n").bytes());
            }

            // `SCRIPT LOAD` replies with the script's hash of 40 characters.
            if args[0] == b"SCRIPT" && reply.starts_with(b"$40\r\n") {
                self.sources.insert(reply[5..45].to_vec(), args[2].clone());
            } else if is_script && !reply.starts_with(b"-") {
                self.executed.insert(args[1].clone());
            }
            replies.extend(reply);
        }
        Ok(replies)
    }
}

fn route<'a>(
    args: &Args,
    restriction: Restriction,
    backends: &'a [Backend],
) -> io::Result<Route<'a>> {
    let name = String::from_utf8_lossy(&args[0]).to_ascii_uppercase();
    let is_keyless = KEYLESS_COMMANDS.contains(&&*name);
    let keys = keys_of(&name, args);
    let mut backend = &backends[0];
    let mut forwarded = args.clone();
    match restriction {
        Restriction::ClosesOnKeyless if is_keyless => return Err(io::ErrorKind::Unsupported.into()),
        Restriction::FirstKeyRouting { .. } if is_keyless => {
            return Ok(Route::Rejected("ERR unknown command"));
        }
        Restriction::FirstKeyRouting { has_hash_tags } => {
            let key = keys.first().map_or(&[][..], Vec::as_slice);
            let mut hasher = DefaultHasher::new();
            (if has_hash_tags { hash_tag(key) } else { key }).hash(&mut hasher);
            backend = &backends[usize::from(hasher.finish().is_multiple_of(2))];
        }
        Restriction::OneSlot(text)
            if keys.iter().any(|key| hash_tag(key) != hash_tag(&keys[0])) =>
        {
            return Ok(Route::Rejected(text));
        }
        Restriction::NotInScripts(command) if name == "EVAL" => {
            forwarded[1] = [rejection_prelude(command).as_bytes(), &args[1]].concat();
        }
        Restriction::NamedInHello(_) if name == "INFO" => {
            return Ok(Route::Rejected("NOPERM no permission to run INFO"));
        }
        Restriction::HiddenInInfo(field) if name == "INFO" => {
            let script =
                format!(r"return (redis.call('INFO', unpack(ARGV)):gsub('\n{field}[^\n]*', ''))");
            let head = ["EVAL", &script, "0"].map(Vec::from);
            forwarded = [&head, &args[1..]].concat();
        }
        Restriction::Lua54 if name == "EVAL" => return Ok(Route::Deferred),
        _ => {}
    }
    backend.send(&forwarded).map(|()| Route::Sent(backend))
}

fn keys_of<'a>(name: &str, args: &'a [Vec<u8>]) -> &'a [Vec<u8>] {
    if !name.starts_with("EVAL") {
        return args.get(1..2).unwrap_or_default();
    }
    let count: usize = String::from_utf8_lossy(&args[2]).parse().unwrap();
    &args[3..3 + count]
}

fn hash_tag(key: &[u8]) -> &[u8] {
    let after_brace = key.split(|byte| *byte == b'{').nth(1);
    after_brace
        .and_then(|rest| rest.split(|byte| *byte == b'}').next())
        .unwrap_or(key)
}

/// Returns Lua code that makes a command fail in the script to which it is prepended.
fn rejection_prelude(command: &str) -> String {
    format!(
        "local real, rejection = redis, {{ err = '{REJECTION}' }}
        local redis = setmetatable({{
          pcall = function(name, ...) return name == '{command}' and rejection or real.pcall(name, ...) end,
          call = function(name, ...) if name == '{command}' then error(rejection) end return real.call(name, ...) end,
        }}, {{ __index = real }}) "
    )
}
