//! The lower bound for an uncontended cycle: the two textbook commands on one blocking socket.

use super::TTL;
use super::bare::{RELEASE, unique_id};
use crate::Error;
use crate::clock;
use crate::record::{Plan, Record};
use redis::Script;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Acquires and releases all `keys` until the plan ends, pipelining the commands for all keys.
pub fn run(url: &str, keys: &[String], plan: &Plan) -> Result<Vec<Record>, Error> {
    let mut socket = TcpStream::connect(url.trim_start_matches("redis://"))?;
    socket.set_nodelay(true)?;
    let script = Script::new(RELEASE);
    exchange(
        &mut socket,
        &encode(&["SCRIPT", "LOAD", RELEASE]),
        // The reply is a SHA-1 digest of 40 characters, and a line end.
        "$40\r\n".len() + 42,
    )?;
    clock::sleep_until(plan.start);
    let ttl = TTL.as_millis().to_string();
    let hash = script.get_hash();
    let mut records = Vec::new();
    loop {
        let queued = clock::now();
        if queued >= plan.end {
            return Ok(records);
        }
        let ids: Vec<String> = keys.iter().map(|_| unique_id()).collect();
        let pairs = || keys.iter().zip(&ids);
        let claims: Vec<u8> = pairs()
            .flat_map(|(key, id)| encode(&["SET", key, id, "NX", "PX", &ttl]))
            .collect();
        expect(&mut socket, &claims, "+OK\r\n", keys.len())?;
        let start = clock::now();
        let releases: Vec<u8> = pairs()
            .flat_map(|(key, id)| encode(&["EVALSHA", hash, "1", key, id]))
            .collect();
        expect(&mut socket, &releases, ":1\r\n", keys.len())?;
        records.extend((0..keys.len()).map(|task| Record {
            task: task as u64,
            queued,
            start,
            end: start,
            token: 0,
        }));
    }
}

fn encode(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
    }
    bytes
}

/// Sends `bytes` and expects `count` copies of `reply`.
fn expect(socket: &mut TcpStream, bytes: &[u8], reply: &str, count: usize) -> Result<(), Error> {
    let replies = exchange(socket, bytes, reply.len() * count)?;
    if replies
        .chunks(reply.len())
        .all(|chunk| chunk == reply.as_bytes())
    {
        return Ok(());
    }
    Err(format!("unexpected reply {:?}", String::from_utf8_lossy(&replies)).into())
}

fn exchange(socket: &mut TcpStream, bytes: &[u8], reply_len: usize) -> Result<Vec<u8>, Error> {
    socket.write_all(bytes)?;
    let mut reply = vec![0; reply_len];
    socket.read_exact(&mut reply)?;
    Ok(reply)
}
