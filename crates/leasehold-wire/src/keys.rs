//! Key and channel names, and the Cluster slot of a key.

use leasehold_core::ResourceName;
use std::borrow::Cow;
use std::fmt;
use std::sync::LazyLock;

/// The keyspace: all of Leasehold's keys and channels under one prefix.
///
/// A lock's key is `prefix + name`, so the lock also excludes any other client that uses
/// `SET NX PX` on that key. All other keys have U+0001 right after the prefix. Names contain no
/// control characters, so these keys never collide with a lock. Every key begins with the prefix,
/// as the ACL rules `~PREFIX*` and `&PREFIX*` require.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Space {
    prefix: String,
    counter: String,
    /// True if each lock has its own slot in a Cluster.
    is_sharded: bool,
}

/// The keys of one lock, as its scripts declare them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The lock: a string that names the holder.
    pub lock: String,
    /// The queue: a list of the waiting claims, in order of arrival.
    pub queue: String,
    /// The queue entries of these claims: a hash by claim id.
    pub places: String,
    /// The token counter.
    pub counter: String,
    /// The prefix of each client's channel name. It is not a key, but every script that grants
    /// needs it.
    pub channels: String,
}

/// The keys of a [recovery](crate::recovery).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryKeys {
    /// The counter that shows a loss of data.
    pub counter: String,
    /// The hash with the server's run, and the state of an open recovery.
    pub state: String,
    /// The channel that announces a recovery.
    pub roll_call: String,
}

impl Space {
    /// The default key prefix.
    pub const DEFAULT_PREFIX: &'static str = "leasehold:";

    /// Creates the keyspace under `prefix`, which may be empty.
    ///
    /// # Errors
    /// The prefix contains a control character, or a `{` that does not begin a complete, non-empty
    /// `{tag}`, so that a lock and its queue could not share a slot.
    pub fn new(prefix: &str) -> Result<Space, PrefixError> {
        if prefix.chars().any(char::is_control) {
            return Err(PrefixError::Control);
        }
        if prefix.contains('{') && hash_tag(prefix).is_none() {
            return Err(PrefixError::Brace);
        }

        let counter = [prefix, "\u{1}token"].concat();
        Ok(Space {
            prefix: prefix.to_owned(),
            counter,
            is_sharded: false,
        })
    }

    /// Spreads the keys over the slots of a Cluster. A prefix with a hash tag keeps them in one.
    pub fn on_cluster(self) -> Space {
        let is_sharded = hash_tag(&self.prefix).is_none();

        // On a busy host, building the table could otherwise use up the first request's timeout.
        if is_sharded {
            LazyLock::force(&SLOT_TAGS);
        }
        Space { is_sharded, ..self }
    }

    /// The slot of a resource's keys; `None` if all resources share their counter.
    pub fn slot_of(&self, name: &ResourceName) -> Option<u16> {
        self.is_sharded.then(|| slot(&self.lock(name)))
    }

    /// The prefix.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The key of a resource's lock.
    pub fn lock(&self, name: &ResourceName) -> String {
        [&self.prefix, name.as_str()].concat()
    }

    /// The keys of a resource. On a Cluster all of them are in the slot of the lock, and each slot
    /// has a token counter of its own. On a single server, all locks share one.
    pub fn keys(&self, name: &ResourceName) -> Keys {
        let slot_tag = &*slot_tag(self.slot_of(name));

        let prefix = self.prefix.as_str();
        let name = name.as_str();
        Keys {
            lock: [prefix, name].concat(),
            queue: [prefix, "\u{1}queue", slot_tag, ":", name].concat(),
            places: [prefix, "\u{1}places", slot_tag, ":", name].concat(),
            counter: [self.counter.as_str(), slot_tag].concat(),
            channels: self.channels(),
        }
    }

    /// The token counter that all locks share, unless they are on a Cluster.
    pub fn counter(&self) -> &str {
        &self.counter
    }

    /// The token counter of a resource.
    pub fn counter_of(&self, name: &ResourceName) -> Cow<'_, str> {
        if self.is_sharded {
            self.keys(name).counter.into()
        } else {
            self.counter().into()
        }
    }

    /// The keys for the recoveries of a single server's database `db`.
    pub fn recovery(&self, db: u32) -> RecoveryKeys {
        RecoveryKeys {
            counter: self.counter.clone(),
            state: format!("{}\u{1}recovery", self.prefix),
            // The databases of a server share its channels.
            roll_call: format!("{}\u{1}roll-call:{db}", self.prefix),
        }
    }

    /// The keys for the recoveries of the Cluster node that has these ranges of slots. `None` if no
    /// lock can be in them.
    ///
    /// They are in the slot before the multiple of the largest power of two, which stays the same
    /// while most other slots move to or from the node.
    pub fn node_recovery(&self, ranges: &[(u16, u16)]) -> Option<RecoveryKeys> {
        let own_slot = slot(&self.counter);
        let has_locks = |&(first, last): &(u16, u16)| (first..=last).contains(&own_slot);
        if !self.is_sharded && !ranges.iter().any(has_locks) {
            return None;
        }

        let candidates = ranges.iter().flat_map(|&(first, last)| {
            let rounded_up = (0..=SLOTS.ilog2()).map(move |bits| first | ((1 << bits) - 1));
            rounded_up.filter(move |&slot| slot <= last && usize::from(slot) < SLOTS)
        });
        let chosen = candidates.max_by_key(|&slot| (slot.trailing_ones(), slot))?;

        let tag = slot_tag(self.is_sharded.then_some(chosen));
        Some(RecoveryKeys {
            counter: format!("{}\u{1}node{tag}", self.prefix),
            state: format!("{}\u{1}recovery{tag}", self.prefix),
            ..self.recovery(0)
        })
    }

    /// The keys with which a lock is restored on a Cluster.
    pub fn slot_recovery(&self, name: &ResourceName) -> RecoveryKeys {
        let tag = slot_tag(self.slot_of(name));
        RecoveryKeys {
            counter: self.counter_of(name).into_owned(),
            state: format!("{}\u{1}restored{tag}", self.prefix),
            ..self.recovery(0)
        }
    }

    /// The hash with the [copy](crate::copies) of a lock.
    pub fn copies(&self, name: &ResourceName) -> String {
        self.copies_in(self.slot_of(name))
    }

    /// The hash with the copies of all locks; `None` if each slot has its own.
    pub fn shared_copies(&self) -> Option<String> {
        (!self.is_sharded).then(|| self.copies_in(None))
    }

    fn copies_in(&self, slot: Option<u16>) -> String {
        format!("{}\u{1}copies{}", self.prefix, slot_tag(slot))
    }

    /// The sorted set of clients.
    pub fn clients(&self) -> String {
        format!("{}\u{1}clients{}", self.prefix, self.registry_tag())
    }

    /// Returns the key of the hash with one client's holds and waiting claims.
    pub fn client(&self, client: u64) -> String {
        format!(
            "{}\u{1}client{}:{client:016x}",
            self.prefix,
            self.registry_tag()
        )
    }

    /// Puts the registries of all clients into one slot.
    fn registry_tag(&self) -> &'static str {
        if self.is_sharded { "{r}" } else { "" }
    }

    /// Returns the prefix of each client's channel name.
    pub(crate) fn channels(&self) -> String {
        [&self.prefix, "\u{1}to:"].concat()
    }

    /// The channel on which a client receives its grants.
    pub fn channel(&self, client: u64) -> String {
        format!("{}{client:016x}", self.channels())
    }
}

fn slot_tag(slot: Option<u16>) -> String {
    slot.map_or_else(String::new, |slot| {
        format!("{{{}}}", SLOT_TAGS[usize::from(slot)])
    })
}

/// For each slot, the smallest number that maps to it when used as a hash tag. With that tag, a key
/// lands in the slot of its lock, whose own key need not have a tag.
static SLOT_TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut numbers = vec![None; SLOTS];
    let mut missing = SLOTS;

    for number in 0u32.. {
        let found = &mut numbers[usize::from(slot(&number.to_string()))];
        if found.is_none() {
            *found = Some(number);
            missing -= 1;
        }
        if missing == 0 {
            break;
        }
    }

    numbers.into_iter().flatten().collect()
});

/// The reason why a prefix is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PrefixError {
    /// It contains a control character.
    Control,
    /// It contains a `{` that does not begin a complete, non-empty `{tag}`.
    Brace,
}

impl fmt::Display for PrefixError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PrefixError::Control => "a prefix cannot contain a control character",
            PrefixError::Brace => "a '{' in a prefix must begin a whole, non-empty {tag}",
        })
    }
}

impl std::error::Error for PrefixError {}

/// Returns a key's *hash tag*: the text between its first `{` and the next `}`, unless it is empty.
/// A Cluster hashes only the tag, so keys with the same tag share a slot.
fn hash_tag(key: &str) -> Option<&str> {
    let (_, rest) = key.split_once('{')?;
    let (tag, _) = rest.split_once('}')?;
    (!tag.is_empty()).then_some(tag)
}

/// The number of slots in a Cluster.
pub const SLOTS: usize = 16_384;

/// The slot of a key in a Cluster: CRC-16/XMODEM of its tag, or of the whole key, modulo 16,384.
pub fn slot(key: &str) -> u16 {
    let crc = hash_tag(key)
        .unwrap_or(key)
        .bytes()
        .fold(0u16, |crc, byte| {
            (0..8).fold(crc ^ (u16::from(byte) << 8), |crc, _| {
                if crc & 0x8000 == 0 {
                    crc << 1
                } else {
                    (crc << 1) ^ 0x1021
                }
            })
        });

    crc % SLOTS as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    const UNUSUAL_NAMES: [&str; 16] = [
        "a",
        "order:123:pay",
        "{a}b",
        "b{a}",
        "{a",
        "a}",
        "{}a",
        "a{}b{c}",
        "}{a}",
        "}a",
        "{a}}",
        "{{a}}",
        "ключ ☃",
        "1}",
        "{1}}1}",
        "{leasehold:a}",
    ];

    fn name(text: &str) -> ResourceName {
        ResourceName::new(text).unwrap()
    }

    #[test]
    fn slots_match_cluster_specification() {
        assert_eq!(slot("123456789"), 0x31c3);
        assert_eq!(slot("foo{bar}baz"), slot("bar"));
        assert_eq!(slot("foo{}{bar}"), 8363);
    }

    #[test]
    fn keys_of_lock_share_one_cluster_slot() {
        for prefix in ["", "leasehold:", "{app}:"] {
            let space = Space::new(prefix).unwrap().on_cluster();
            assert_eq!(slot(&space.clients()), slot(&space.client(7)));
            for text in UNUSUAL_NAMES {
                let Keys {
                    lock,
                    queue,
                    places,
                    counter,
                    ..
                } = space.keys(&name(text));
                for key in [queue, places, counter] {
                    assert_eq!(slot(&key), slot(&lock), "{key:?} of {prefix}{text}");
                }
            }
        }
    }

    #[test]
    fn locks_on_single_server_share_one_counter() {
        let space = Space::new("leasehold:").unwrap();
        assert!(
            UNUSUAL_NAMES
                .iter()
                .all(|text| space.keys(&name(text)).counter == space.counter())
        );
    }

    #[test]
    fn keys_never_collide() {
        for prefix in ["", "leasehold:", "{app}:"] {
            let space = Space::new(prefix).unwrap();

            for space in [space.clone(), space.on_cluster()] {
                let mut seen = HashSet::from([
                    space.counter().to_owned(),
                    space.clients(),
                    space.client(1),
                    space.channel(1),
                ]);
                for text in UNUSUAL_NAMES {
                    let keys = space.keys(&name(text));
                    assert!(keys.counter.starts_with(space.counter()));
                    for key in [keys.lock, keys.queue, keys.places] {
                        assert!(key.starts_with(prefix));
                        assert!(seen.insert(key.clone()), "{key:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn queue_keys_differ_from_first_schema() {
        // The first schema named them `q{…}…` and `p{…}…`.
        let space = Space::new("").unwrap();
        for keys in [space.clone(), space.on_cluster()].map(|space| space.keys(&name("a"))) {
            assert!(
                keys.queue.starts_with("\u{1}queue") && keys.places.starts_with("\u{1}places"),
                "{keys:?}"
            );
        }
    }

    #[test]
    fn prefix_that_splits_lock_over_slots_is_rejected() {
        assert_eq!(Space::new("{app:"), Err(PrefixError::Brace));
        assert_eq!(Space::new("{}app:"), Err(PrefixError::Brace));
        assert_eq!(Space::new("a\n"), Err(PrefixError::Control));
    }

    #[test]
    fn node_keeps_its_recovery_keys_while_other_slots_move() {
        let space = Space::new("p:").unwrap().on_cluster();
        let slot_for = |ranges: &[(u16, u16)]| slot(&space.node_recovery(ranges).unwrap().counter);

        assert_eq!(slot_for(&[(0, 5460)]), 4095);
        assert_eq!(slot_for(&[(600, 6060), (10923, 11000)]), 4095);
        assert_eq!(slot_for(&[(5461, 10922)]), 8191);
        assert_eq!(slot_for(&[(0, 16383)]), 16383);
        assert_eq!(slot_for(&[(6, 6)]), 6);
        assert!(space.node_recovery(&[]).is_none());
    }
}
