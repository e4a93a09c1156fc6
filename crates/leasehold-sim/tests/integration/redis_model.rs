//! Sends the same random commands and scripts to the simulated Redis and to a real one.
#![cfg(all(unix, feature = "_servers"))]

use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ReqNo, ResourceName};
use leasehold_sim::RedisModel;
use leasehold_testkit::redis::RedisServer;
use leasehold_wire::{Space, claim, release, renew};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use redis::{ConnectionLike, Value};
use std::time::{Duration, SystemTime};

/// TTLs are multiples of a day, and replies are rounded to days, so real time does not matter.
const DAY_MS: i64 = 86_400_000;

/// Placeholders: `K` is a key, `V` a value, `N` a small number, `T` a TTL and `A` a Unix time.
const COMMANDS: &str = "GET K, SET K V, SET K V NX PX T, SET K V PX T, SET K V PXAT A, \
    SET K V KEEPTTL, APPEND K V, INCR K, INCRBY K N, DEL K, DEL K K, EXISTS K, EXISTS K K, PTTL K, \
    PTTL K, PERSIST K, PEXPIRE K T, PEXPIREAT K A, HSET K V V, HSET K V V V V, HGET K V, \
    HMGET K V V, HGETALL K, HDEL K V, HEXISTS K V, HLEN K, RPUSH K V, RPUSH K V, LINDEX K N, \
    LRANGE K N N, LREM K 1 V, ZADD K N V, ZADD K GT N V, ZREM K V, ZSCORE K V, ZRANGE K N N, \
    ZREMRANGEBYSCORE K -inf (1, NOSUCHCOMMAND K";

/// Scripts that test how replies and errors pass through Lua. `ARGV` is the command.
const LUA_WRAPPERS: [&str; 3] = [
    "return redis.call(unpack(ARGV))",
    "return { type(redis.pcall(unpack(ARGV))), 2.9, true, false, 'a', nil, 'b' }",
    "for i, v in ipairs(ARGV) do ARGV[i] = tonumber(v) or v end return redis.pcall(unpack(ARGV))",
];

#[test]
fn simulated_redis_replies_like_real_redis() {
    let server = RedisServer::start();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let command = prop_oneof![3 => key_command(now), 1 => lock_script()];
    let config = ProptestConfig {
        cases: 64,
        failure_persistence: None,
        ..Default::default()
    };

    let result = TestRunner::new(config).run(&prop::collection::vec(command, 1..200), |commands| {
        let mut model = RedisModel::default();
        let mut connection = server.connection();
        server.query::<()>(&["FLUSHALL"]);
        for args in commands {
            let packed = redis::cmd(&args[0]).arg(&args[1..]).get_packed_command();
            let real = connection.req_packed_command(&packed).unwrap();
            let simulated = redis::parse_redis_value(&model.execute(&args, now)).unwrap();
            let sort = args.iter().any(|arg| arg == "HGETALL");
            prop_assert_eq!(
                normalize(simulated, sort),
                normalize(real, sort),
                "{:?}",
                args
            );
        }
        Ok(())
    });

    result.unwrap();
}

fn key_command(now: Duration) -> impl Strategy<Value = Vec<String>> {
    let templates: Vec<&str> = COMMANDS.split(", ").collect();
    let draws = prop::array::uniform6(0..60_i64);
    (select(templates), draws, 0..6_usize).prop_map(move |(template, draws, wrapper)| {
        let token = |(token, draw): (&str, i64)| match token {
            // Most commands get a key of the matching type.
            "K" if draw < 50 => format!("{}{}", key_type(template), draw % 2),
            "K" => format!("{}0", ["text", "hash", "list", "set"][draw as usize % 4]),
            "V" => ["a", "b", "7", "-3", "07", ""][draw as usize % 6].to_owned(),
            "N" => (draw % 7 - 3).to_string(),
            "T" => ((draw % 5 - 1) * DAY_MS).to_string(),
            "A" => (now.as_millis() as i64 + [-1, 1, 2][draw as usize % 3] * DAY_MS).to_string(),
            literal => literal.to_owned(),
        };
        let prefix = LUA_WRAPPERS
            .get(wrapper)
            .into_iter()
            .flat_map(|script| ["EVAL", script, "0"]);
        prefix
            .map(String::from)
            .chain(template.split(' ').zip(draws).map(token))
            .collect()
    })
}

fn key_type(template: &str) -> &'static str {
    match template.as_bytes()[0] {
        b'H' => "hash",
        b'L' | b'R' => "list",
        b'Z' => "set",
        _ => "text",
    }
}

fn lock_script() -> impl Strategy<Value = Vec<String>> {
    (0..8, 1..4_u64, 0..2_u32).prop_map(|(operation, number, days)| {
        let keys = Space::new("")
            .unwrap()
            .keys(&ResourceName::new("lock").unwrap());
        let id = ClaimId::new(number, number);
        let day = Duration::from_millis(DAY_MS as u64);
        let terms = LeaseTerms {
            ttl: day,
            lock_delay: day * days,
            entry_ttl: day * 2,
            heartbeat_interval: day,
        };
        let options = ClaimOptions {
            no: ReqNo(1),
            first: false,
            wait: operation > 0,
            spare: days,
        };
        let call = match operation {
            0..3 => claim(keys, id, terms, options),
            3 => renew(keys, id, terms, days),
            4 => release(keys, id, ReleaseMode::Revoke),
            5 => release(keys, id, ReleaseMode::RevokeNow),
            _ => release(keys, id, ReleaseMode::Own { keep: day * days }),
        };
        let call = call.to_call(None);
        let head = [
            "EVAL".to_owned(),
            call.script.source.to_owned(),
            call.keys().len().to_string(),
        ];
        [&head, call.keys(), call.args()].concat()
    })
}

/// Formats a reply, with TTLs rounded to days and errors reduced to their codes.
fn normalize(reply: Value, sort: bool) -> String {
    match reply {
        Value::Int(ms) if ms > DAY_MS / 2 => format!("{} days", (ms + DAY_MS / 2) / DAY_MS),
        Value::ServerError(error) => error.code().to_owned(),
        Value::Array(items) => {
            let mut items: Vec<_> = items
                .into_iter()
                .map(|item| normalize(item, false))
                .collect();
            if sort {
                items.sort();
            }
            format!("{items:?}")
        }
        other => format!("{other:?}"),
    }
}
