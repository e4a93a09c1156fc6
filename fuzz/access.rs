//! Fuzzes the parser of the access record, which says whether a store or its fallback is in use.
#![no_main]

use leasehold_core::Instant;
use leasehold_core::access::AccessRecord;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let now = Instant::from_nanos(1_800_000_000_000_000_000);
    if let Ok(record) = AccessRecord::read(text, now) {
        let written = record.write(now);
        assert!(AccessRecord::read(&written, now).is_ok(), "{written}");
    }
});
