//! Fuzzes the parser of a ZooKeeper server's messages.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| leasehold::fuzzing::zookeeper(bytes));
