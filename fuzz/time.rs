//! Fuzzes the parsers of durations in Redlock URLs and CLI options.
#![no_main]

#[path = "../crates/leasehold-cli/src/args/times.rs"]
#[allow(dead_code)]
mod times;

use leasehold::engines::redis::redlock::servers;
use leasehold::url::Url;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|time: &str| {
    let _ = Url::parse(&format!("redlock://a,b,c?max_ttl={time}")).map(|url| servers(&url));
    let _ = (times::parse_ttl(time), times::parse_wait(time));
});
