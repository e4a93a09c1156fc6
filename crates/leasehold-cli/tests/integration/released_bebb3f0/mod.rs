//! A change that breaks this test breaks scripts and clients of users.
//!
//! It uses every command, option, variable, route and message that the program had at commit bebb3f0
//! beyond `released_f572e2c`, and the output that scripts read. It is never edited.

mod agent;
#[cfg(all(feature = "kubernetes", feature = "objects"))]
mod clouds;
mod commands;
mod serve;

use crate::support::code;
use serde_json::Value;
use std::net::SocketAddr;
use std::process::Output;
use tokio::net::TcpSocket;

/// Returns the JSON that a command printed.
fn printed(output: &Output) -> Value {
    assert_eq!(code(output), 0, "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Checks that an object has each of these keys, which spaces separate.
fn has(value: &Value, keys: &str) {
    for key in keys.split(' ') {
        assert!(value.get(key).is_some(), "{key} is missing in {value}");
    }
}

/// Splits a command line at its spaces.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns an address that refuses connections, and the socket that keeps others from taking it.
fn closed_port() -> (SocketAddr, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap(), socket)
}

/// The keys of a holder or a waiter.
const CLAIM: &str =
    "claim foreign token since_ms lease_left_ms state host pid program label permits";
