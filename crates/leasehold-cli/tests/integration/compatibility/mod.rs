//! Compatibility tests, which use the commands, options, variables and messages of the manual.
//!
//! They also check the output that scripts parse. A change that breaks them breaks users' scripts
//! and clients. Edit an assertion or a request only if the last release's manual does not show it.

mod agent;
#[cfg(all(feature = "kubernetes", feature = "objects"))]
mod clouds;
mod commands;
#[cfg(target_os = "linux")]
mod entrypoint;
#[cfg(feature = "_servers")]
mod error_codes;
mod kinds;
mod run;
mod serve;
mod stores;
mod tickets;
mod verify;

use crate::support::{TestDir, code};
use serde_json::Value;
use std::net::SocketAddr;
use std::process::Output;
use tokio::net::TcpSocket;

fn stdout_json(output: &Output) -> Value {
    assert_eq!(code(output), 0, "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn exit_code(place: &TestDir, line: &str) -> i32 {
    code(&place.output(&split_args(line)))
}

/// Checks that an object has each of these space-separated keys.
fn assert_keys(value: &Value, keys: &str) {
    for key in keys.split_whitespace() {
        assert!(value.get(key).is_some(), "{key} is missing in {value}");
    }
}

fn split_args(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns an address that refuses connections, and the socket that reserves its port.
fn closed_port() -> (SocketAddr, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap(), socket)
}

/// The keys of a holder or a waiter.
const CLAIM_KEYS: &str =
    "claim foreign token since_ms lease_left_ms state host pid program label permits";

/// Long enough that no lease expires during a test.
const HOUR_MS: u64 = 3_600_000;
