//! Fuzzes the parser of a server's TLS certificate.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| leasehold::fuzzing::certificate(bytes));
