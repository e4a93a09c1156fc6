//! The keys of one Redis server, and the commands on them that the library and its scripts use.
//!
//! Only the forms of commands that Leasehold sends are supported. A key expires lazily, when a
//! command names it.

use super::resp::{Resp, bulk, error, ok};
use std::collections::BTreeMap;
use std::time::Duration;

#[rustfmt::skip]
const WRITE_COMMANDS: [&str; 16] = [
    "APPEND", "DEL", "DELEX", "HDEL", "HSET", "INCR", "INCRBY", "LREM", "PERSIST", "PEXPIRE",
    "PEXPIREAT", "RPUSH", "SET", "ZADD", "ZREM", "ZREMRANGEBYSCORE",
];
const READ_COMMANDS: [&str; 13] = [
    "EXISTS", "GET", "HEXISTS", "HGET", "HGETALL", "HLEN", "HMGET", "LINDEX", "LRANGE", "PTTL",
    "HSCAN", "ZRANGE", "ZSCORE",
];

#[derive(Clone, Debug, Default)]
pub(super) struct Keyspace(pub(super) BTreeMap<String, Entry>);

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) data: Data,
    /// The last millisecond in which the key exists, as Unix time.
    pub(super) expires_ms: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) enum Data {
    Text(String),
    List(Vec<String>),
    Hash(BTreeMap<String, String>),
    /// The scores by member. The library uses only whole numbers.
    SortedSet(BTreeMap<String, i64>),
}

type RespResult = Result<Resp, Resp>;

pub(super) fn is_write(command: &str) -> bool {
    WRITE_COMMANDS.contains(&command)
}

/// Returns the keys of a command, or the declared keys of a script.
pub(super) fn keys(command: &[String]) -> &[String] {
    let keys = match command[0].as_str() {
        "EVAL" | "EVALSHA" => command
            .get(2)
            .and_then(|count| command[3..].get(..count.parse().ok()?)),
        "DEL" | "EXISTS" => command.get(1..),
        name if is_write(name) || READ_COMMANDS.contains(&name) => command.get(1..2),
        _ => None,
    };
    keys.unwrap_or_default()
}

impl Keyspace {
    /// Returns the entry of a key, unless it has expired by the wall-clock time `now`.
    pub(super) fn get(&self, key: &str, now: Duration) -> Option<&Entry> {
        let now_ms = now.as_millis() as i64;
        self.0
            .get(key)
            .filter(|entry| entry.expires_ms.is_none_or(|last| now_ms <= last))
    }

    pub(super) fn put(&mut self, key: &str, entry: Option<Entry>) {
        match entry {
            Some(entry) => self.0.insert(key.to_owned(), entry),
            None => self.0.remove(key),
        };
    }

    pub(super) fn execute(&mut self, command: &[String], now: Duration) -> Resp {
        let name = command[0].as_str();
        let keys = keys(command);
        for key in keys {
            if self.get(key, now).is_none() {
                self.0.remove(key);
            }
        }
        let count = |keys: usize| Resp::Int(keys as i64);
        match (name, keys) {
            ("TIME", _) => Resp::List(vec![bulk(now.as_secs()), bulk(now.subsec_micros())]),
            ("DEL", _) => count(keys.iter().filter_map(|key| self.0.remove(key)).count()),
            ("EXISTS", _) => count(keys.iter().filter(|key| self.0.contains_key(*key)).count()),
            (_, [key]) => {
                let mut entry = self.0.remove(key);
                let args: Vec<&str> = command[2..].iter().map(String::as_str).collect();
                let reply = exec_key(name, &args, &mut entry, now.as_millis() as i64);
                self.put(key, entry.filter(|entry| !entry.data.is_empty()));
                reply.unwrap_or_else(|error| error)
            }
            _ => error(format_args!("ERR unknown command '{name}'")),
        }
    }
}

impl Data {
    /// Redis deletes a collection with its last element.
    fn is_empty(&self) -> bool {
        match self {
            Data::Text(_) => false,
            Data::List(list) => list.is_empty(),
            Data::Hash(hash) => hash.is_empty(),
            Data::SortedSet(set) => set.is_empty(),
        }
    }
}

fn exec_key(name: &str, args: &[&str], entry: &mut Option<Entry>, now_ms: i64) -> RespResult {
    // The other commands treat a missing key as an empty value of their type. That value also says
    // which type an existing key must have.
    let empty = match (name, args) {
        ("SET", [value, options @ ..]) => return set(entry, value, options, now_ms),
        ("PTTL" | "PERSIST" | "PEXPIRE" | "PEXPIREAT", _) => {
            return exec_expiry(name, args, entry, now_ms);
        }
        ("GET", _) if entry.is_none() => return Ok(Resp::Nil),
        ("DELEX", ["IFEQ", value]) => {
            let is_equal =
                |entry: &mut Entry| matches!(&entry.data, Data::Text(text) if text == value);
            return Ok(Resp::Int(entry.take_if(is_equal).is_some().into()));
        }
        ("GET" | "APPEND", _) => Data::Text(String::new()),
        ("INCR" | "INCRBY", _) => Data::Text("0".to_owned()),
        ("RPUSH" | "LINDEX" | "LRANGE" | "LREM", _) => Data::List(Vec::new()),
        _ if name.starts_with('H') => Data::Hash(BTreeMap::new()),
        _ => Data::SortedSet(BTreeMap::new()),
    };
    let kind = std::mem::discriminant(&empty);
    match &mut entry
        .get_or_insert(Entry {
            data: empty,
            expires_ms: None,
        })
        .data
    {
        data if std::mem::discriminant(data) != kind => Err(error(
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        )),
        Data::Text(text) => exec_string(name, args, text),
        Data::List(list) => exec_list(name, args, list),
        Data::Hash(hash) => exec_hash(name, args, hash),
        Data::SortedSet(set) => exec_sorted_set(name, args, set),
    }
}

fn set(entry: &mut Option<Entry>, value: &str, options: &[&str], now_ms: i64) -> RespResult {
    let is_conditional = options.first() == Some(&"NX");
    let positive = |text| match integer(text)? {
        ms @ 1.. => Ok(ms),
        _ => Err(error("ERR invalid expire time in 'set' command")),
    };
    let expires_ms = match options[usize::from(is_conditional)..] {
        [] => None,
        ["PX", ms] => Some(now_ms + positive(ms)?),
        ["PXAT", ms] => Some(positive(ms)?),
        ["KEEPTTL"] => entry.as_ref().and_then(|entry| entry.expires_ms),
        _ => return Err(syntax_error()),
    };
    if is_conditional && entry.is_some() {
        return Ok(Resp::Nil);
    }
    *entry = Some(Entry {
        data: Data::Text(value.to_owned()),
        expires_ms,
    });
    Ok(ok())
}

fn exec_expiry(name: &str, args: &[&str], entry: &mut Option<Entry>, now_ms: i64) -> RespResult {
    let at = match (name, args) {
        ("PTTL", []) => {
            let ttl = entry
                .as_ref()
                .map(|entry| entry.expires_ms.map_or(-1, |at| at - now_ms));
            return Ok(Resp::Int(ttl.unwrap_or(-2)));
        }
        ("PERSIST", []) => {
            let had_expiry = entry
                .as_mut()
                .and_then(|entry| entry.expires_ms.take())
                .is_some();
            return Ok(Resp::Int(had_expiry.into()));
        }
        ("PEXPIRE", [ms]) => now_ms + integer(ms)?,
        ("PEXPIREAT", [ms]) => integer(ms)?,
        _ => return Err(syntax_error()),
    };
    let existed = entry.is_some();
    if at <= now_ms {
        *entry = None;
    } else if let Some(entry) = entry {
        entry.expires_ms = Some(at);
    }
    Ok(Resp::Int(existed.into()))
}

fn exec_string(name: &str, args: &[&str], text: &mut String) -> RespResult {
    let increment = match (name, args) {
        ("GET", []) => return Ok(bulk(text)),
        ("APPEND", [suffix]) => {
            text.push_str(suffix);
            return Ok(Resp::Int(text.len() as i64));
        }
        ("INCR", []) => 1,
        ("INCRBY", [amount]) => integer(amount)?,
        _ => return Err(syntax_error()),
    };
    let sum = integer(text)?
        .checked_add(increment)
        .ok_or_else(|| error("ERR overflow"))?;
    *text = sum.to_string();
    Ok(Resp::Int(sum))
}

fn exec_list(name: &str, args: &[&str], list: &mut Vec<String>) -> RespResult {
    Ok(match (name, args) {
        ("RPUSH", [item]) => {
            list.push((*item).to_owned());
            Resp::Int(list.len() as i64)
        }
        ("LINDEX", [index]) => range(list, index, index)?.first().map_or(Resp::Nil, bulk),
        ("LRANGE", [from, to]) => Resp::List(range(list, from, to)?.iter().map(bulk).collect()),
        ("LREM", ["1", item]) => {
            let removed = list
                .iter()
                .position(|other| other == item)
                .map(|index| list.remove(index));
            Resp::Int(removed.is_some().into())
        }
        _ => return Err(syntax_error()),
    })
}

fn exec_hash(name: &str, args: &[&str], hash: &mut BTreeMap<String, String>) -> RespResult {
    let get = |field: &&str| hash.get(*field).map_or(Resp::Nil, bulk);
    Ok(match (name, args) {
        ("HSET", pairs) if pairs.len() % 2 == 0 => {
            let old = pairs
                .chunks(2)
                .map(|pair| hash.insert(pair[0].into(), pair[1].into()));
            Resp::Int(old.filter(Option::is_none).count() as i64)
        }
        ("HGET", [field]) => get(field),
        ("HMGET", fields) => Resp::List(fields.iter().map(get).collect()),
        ("HGETALL", []) => Resp::List(hash.iter().flat_map(|(a, b)| [bulk(a), bulk(b)]).collect()),
        ("HSCAN", [_, "COUNT", _]) => Resp::List(vec![bulk(0), exec_hash("HGETALL", &[], hash)?]),
        ("HDEL", [field]) => Resp::Int(hash.remove(*field).is_some().into()),
        ("HEXISTS", [field]) => Resp::Int(hash.contains_key(*field).into()),
        ("HLEN", []) => Resp::Int(hash.len() as i64),
        _ => return Err(syntax_error()),
    })
}

fn exec_sorted_set(name: &str, args: &[&str], set: &mut BTreeMap<String, i64>) -> RespResult {
    let before = set.len();
    match (name, args) {
        ("ZADD", [score, member]) => drop(set.insert((*member).to_owned(), integer(score)?)),
        ("ZADD", ["GT", score, member]) => {
            let score = integer(score)?;
            set.entry((*member).to_owned())
                .and_modify(|old| *old = score.max(*old))
                .or_insert(score);
        }
        ("ZREM", [member]) => drop(set.remove(*member)),
        ("ZREMRANGEBYSCORE", ["-inf", below]) => {
            let below = integer(below.strip_prefix('(').ok_or_else(syntax_error)?)?;
            set.retain(|_, score| *score >= below);
        }
        ("ZSCORE", [member]) => return Ok(set.get(*member).map_or(Resp::Nil, bulk)),
        ("ZRANGE", [from, to]) => {
            let mut members: Vec<&String> = set.keys().collect();
            members.sort_by_key(|member| set[*member]);
            return Ok(Resp::List(
                range(&members, from, to)?.iter().map(bulk).collect(),
            ));
        }
        _ => return Err(syntax_error()),
    }
    Ok(Resp::Int(set.len().abs_diff(before) as i64))
}

/// The items between two inclusive indexes. A negative one counts from the end.
fn range<'a, T>(items: &'a [T], from: &str, to: &str) -> Result<&'a [T], Resp> {
    let count = items.len() as i64;
    let index = |text| integer(text).map(|at| if at < 0 { at + count } else { at });
    let from = index(from)?.max(0);
    let end = (index(to)? + 1).clamp(0, count);
    Ok(items.get(from as usize..end as usize).unwrap_or_default())
}

/// Redis accepts an integer only in canonical form.
fn integer(text: &str) -> Result<i64, Resp> {
    let number = text
        .parse()
        .ok()
        .filter(|number: &i64| number.to_string() == text);
    number.ok_or_else(|| error("ERR value is not an integer or out of range"))
}

fn syntax_error() -> Resp {
    error("ERR syntax error, or a form that the simulator does not support")
}
