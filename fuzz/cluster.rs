//! Fuzzes the parser of a Redis Cluster node's slot map.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| leasehold::fuzzing::cluster(bytes));
