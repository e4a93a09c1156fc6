//! The validated members of a pool, which all its waiters in this process share.

use crate::error::Error;
use crate::runtime::Unpoisoned;
use crate::weak_map::WeakMap;
use leasehold_core::{ResourceName, fnv1a};
use rustc_hash::FxBuildHasher;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock, Mutex};

/// The lists in use, by the hash of their pool's name and of their members as given.
static LISTS: LazyLock<Mutex<WeakMap<u64, PoolMembers>>> = LazyLock::new(Mutex::default);

/// The name and the members of a pool. The CLI validates them before it connects.
#[derive(Debug)]
pub struct PoolMembers {
    pub(super) pool: ResourceName,
    /// Their full names, sorted and without duplicates.
    pub(super) names: Arc<[ResourceName]>,
    /// Every process and version computes the same checksum.
    pub(super) checksum: u64,
    given: Vec<String>,
}

impl PoolMembers {
    pub(super) const MAX: usize = 4096;

    /// Validates a list, or returns an equal one that is in use.
    ///
    /// # Errors
    /// Same as [`Client::pool`](crate::Client::pool).
    pub fn new(
        pool: &str,
        members: impl IntoIterator<Item = impl Display>,
    ) -> Result<Arc<PoolMembers>, Error> {
        let pool = ResourceName::new(pool)?;
        let mut members = members.into_iter().map(|member| member.to_string());
        // The iterator may be endless.
        let given: Vec<String> = members.by_ref().take(PoolMembers::MAX + 1).collect();
        if given.len() > PoolMembers::MAX {
            let names = full_names(&pool, given.into_iter().chain(members))?;
            return Ok(Arc::new(PoolMembers::from_names(pool, names, Vec::new())));
        }

        let key = FxBuildHasher.hash_one((&pool, &given));
        let in_use = LISTS.locked().get(&key);
        if let Some(list) = in_use.filter(|list| list.pool == pool && list.given == given) {
            return Ok(list);
        }

        let names = full_names(&pool, given.iter().cloned())?;
        let list = Arc::new(PoolMembers::from_names(pool, names, given));
        LISTS.locked().insert(key, &list);
        Ok(list)
    }

    fn from_names(pool: ResourceName, names: Vec<ResourceName>, given: Vec<String>) -> PoolMembers {
        // No name contains the zero byte that ends it.
        let all = std::iter::once(&pool).chain(&names);
        let checksum = fnv1a(all.flat_map(|name| name.as_str().bytes().chain([0])));

        PoolMembers {
            pool,
            names: names.into(),
            checksum,
            given,
        }
    }

    /// Returns the members' full names, sorted.
    pub fn names(&self) -> &[ResourceName] {
        &self.names
    }

    /// Returns the number that identifies this list in every process.
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Checks that one acquire can take `count` members.
    ///
    /// # Errors
    /// Same as [`LockPool::several`](crate::LockPool::several).
    pub fn check_count(&self, count: usize) -> Result<(), Error> {
        let size = self.names.len();
        if (1..=size).contains(&count) {
            return Ok(());
        }

        let message = format!("count must be from 1 to the pool's size of {size}, got {count}");
        Err(Error::config(message).with_resource(&self.pool))
    }
}

fn full_names(
    pool: &ResourceName,
    members: impl Iterator<Item = String>,
) -> Result<Vec<ResourceName>, Error> {
    let invalid = |message: &str| Error::config(message).with_resource(pool);

    let mut names = BTreeSet::new();
    for member in members {
        if member.is_empty() {
            return Err(invalid("a member of a pool cannot be empty"));
        }
        names.insert(ResourceName::new(&format!("{pool}:{member}"))?);

        // Trimming it would select another lock than the clients that have not trimmed it.
        if member.starts_with(is_invisible) || member.ends_with(is_invisible) {
            return Err(invalid(&format!(
                "the member {member:?} starts or ends with white space or an invisible character: trim it"
            )));
        }
        if names.len() > PoolMembers::MAX {
            let max = PoolMembers::MAX;
            return Err(invalid(&format!("a pool can have at most {max} members")));
        }
    }

    if names.is_empty() {
        return Err(invalid("a pool needs at least one member"));
    }
    Ok(names.into_iter().collect())
}

/// Leaves out the joiners and selectors with which a word or an emoji can end.
fn is_invisible(c: char) -> bool {
    c.is_whitespace()
        || matches!(
            c,
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
        )
}
