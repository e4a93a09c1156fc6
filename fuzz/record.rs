//! Fuzzes the parsers of a lock's text record and of the value of its Redis key.
#![no_main]

use leasehold_core::Instant;
use leasehold_core::table::{Record, Tokens};
use leasehold_wire::record::RecordValue;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let now = Instant::from_nanos(1_800_000_000_000_000_000);
    let value = RecordValue::read(text.as_bytes());
    let (text, tokens) = value.map_or((text, 16), |value| (value.text, value.token_base));
    if let Ok(mut record) = Record::read(text, now, tokens) {
        let _ = record.view(now);
        // The output must parse again, since another client or version may read it.
        record.settle(now, &mut Tokens::of_next_write());
        let mut written = String::new();
        record.write(now, &mut written);
        assert!(Record::read(&written, now, 16).is_ok(), "{written}");
    }
    let _ = leasehold_wire::Record::read(text.as_bytes());
});
