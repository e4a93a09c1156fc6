//! Calls that detect the restrictions of a proxy or a managed service. They write nothing.

use crate::call::Call;
use crate::keys::{Keys, Space};
use crate::scripts::{PROBE_PUBLISH, PROBE_SHARD};

/// A proxy's hash function is unknown. With two shards, all of these keys land on the shard of the
/// counter for one prefix in 65,536.
const SHARD_PROBES: u32 = 16;

/// Returns calls that read the token counter on the shards of other keys. On a single server, each
/// returns the counter.
pub fn shards(space: &Space) -> impl Iterator<Item = Call> {
    (1..=SHARD_PROBES).map(|number| {
        // Weak hash functions keep keys together if they differ only in their last character.
        let key = format!(
            "{}\u{1}probe:{:08x}",
            space.prefix(),
            number.wrapping_mul(0x9e37_79b9)
        );

        read_counter(space, key)
    })
}

/// Returns a call that reads the token counter on its own shard.
pub fn own_shard(space: &Space) -> Call {
    read_counter(space, space.counter().to_owned())
}

fn read_counter(space: &Space, first_key: String) -> Call {
    Call {
        script: &PROBE_SHARD,
        keys: vec![first_key, space.counter().to_owned()],
        args: Vec::new(),
    }
}

/// Returns a call that publishes as the scripts of a lock do. Its reply is 1, or the server's error
/// as a string.
pub fn publish(keys: Keys) -> Call {
    Call {
        script: &PROBE_PUBLISH,
        keys: vec![keys.lock],
        args: vec![keys.channels + "probe"],
    }
}
