//! Fuzzes resource names and the Redis keys that are derived from them.
#![no_main]

use leasehold_core::ResourceName;
use leasehold_wire::Space;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (&str, &str)| {
    let (prefix, name) = input;
    if let (Ok(space), Ok(name)) = (Space::new(prefix), ResourceName::new(name)) {
        let _ = space.keys(&name);
        let _ = space.on_cluster().keys(&name);
    }
});
