//! Chooses the expected versions of a record's writes, so that each has a condition.
//!
//! A node's version is kept odd while its lock is free, and even while it is in use; a new node has
//! version 0 and is in use. A claim of a free lock expects an odd version. So however late it
//! arrives, it never replaces a holder, even if the node was deleted and created again meanwhile.
//! Each write adds 1, so one transaction may write the same text several times.

use super::messages::ANY_VERSION;

/// True if a node with this version and text can be claimed by a write that expects that version.
/// The version alone proves too little, since newer servers skip -1 (ZOOKEEPER-4743).
pub(super) fn is_claimable(version: i32, text: &str) -> bool {
    version % 2 != 0 && text.is_empty()
}

/// Returns the expected version of each write in the transaction that replaces `version`.
pub(super) fn of_writes(version: i32, frees_lock: bool) -> Vec<i32> {
    // The first write matches any version, but leaves 0 only if it found the expected one.
    if version == ANY_VERSION {
        let mut versions = vec![ANY_VERSION, 0];
        if !frees_lock {
            versions.push(ANY_VERSION);
        }
        return versions;
    }

    // A claim cannot expect the version `ANY_VERSION`, so a free lock goes on to the next odd one.
    let would_end_at_any_version = version == ANY_VERSION - 1;
    let count = if frees_lock && would_end_at_any_version {
        3
    } else if version % 2 == 0 && !frees_lock {
        2
    } else {
        1
    };

    // The first write's condition holds for the whole transaction.
    let mut versions = vec![ANY_VERSION; count];
    versions[0] = version;
    versions
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSIONS: [i32; 11] = [
        i32::MIN,
        i32::MIN + 1,
        -4,
        -3,
        -2,
        -1,
        0,
        1,
        2,
        i32::MAX - 1,
        i32::MAX,
    ];

    /// Executes a transaction as a server does. Returns the new version, unless it is rejected.
    fn execute(mut stored: i32, writes: &[i32]) -> Option<i32> {
        for &expected in writes {
            if expected != ANY_VERSION && expected != stored {
                return None;
            }
            stored = stored.wrapping_add(1);
        }
        Some(stored)
    }

    #[test]
    fn transaction_succeeds_only_on_its_version() {
        for (expected, stored) in VERSIONS.iter().flat_map(|&a| VERSIONS.map(|b| (a, b))) {
            for frees_lock in [false, true] {
                let result = execute(stored, &of_writes(expected, frees_lock));

                assert_eq!(result.is_some(), expected == stored, "{expected}, {stored}");
                assert_ne!(result, Some(ANY_VERSION));
            }
        }
    }

    #[test]
    fn version_is_even_while_the_lock_is_in_use() {
        for version in VERSIONS {
            let in_use = execute(version, &of_writes(version, false)).unwrap();
            let free = execute(in_use, &of_writes(in_use, true)).unwrap();

            assert_eq!(in_use % 2, 0, "{version}");
            assert!(is_claimable(free, ""), "{version}");
        }
    }
}
