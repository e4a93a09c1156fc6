//! Fuzzes the parsing and redaction of store URLs.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|url: &str| {
    // The certificate options name files to read, and files in these directories may be endless.
    if !url.contains("/dev") && !url.contains("/proc") {
        leasehold::fuzzing::url(url);
    }
});
