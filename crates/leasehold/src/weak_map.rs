//! A map of weak references.

use rustc_hash::FxHashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

#[derive(Debug)]
pub(crate) struct WeakMap<K, V> {
    entries: FxHashMap<K, Weak<V>>,
    /// At this size, the next insert removes the entries of dropped values.
    prune_at: usize,
}

const MIN_PRUNE_SIZE: usize = 64;

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> WeakMap<K, V> {
        WeakMap {
            entries: FxHashMap::default(),
            prune_at: MIN_PRUNE_SIZE,
        }
    }
}

impl<K: Hash + Eq, V> WeakMap<K, V> {
    /// Returns the value of this key, if it is still alive.
    pub(crate) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.entries.get(key)?.upgrade()
    }

    /// Inserts a value, or replaces the one under this key.
    pub(crate) fn insert(&mut self, key: K, value: &Arc<V>) {
        if self.entries.len() >= self.prune_at {
            self.entries.retain(|_, value| value.strong_count() > 0);
            // Doubling amortizes the cost: each prune is preceded by as many inserts as it keeps
            // entries.
            self.prune_at = MIN_PRUNE_SIZE.max(2 * self.entries.len());
        }

        self.entries.insert(key, Arc::downgrade(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_values_are_found_and_dead_ones_pruned() {
        let mut map = WeakMap::default();
        let live: Vec<_> = (0..1000).map(Arc::new).collect();
        for value in &live {
            map.insert(**value, value);
            for dead in 0..100 {
                map.insert(1000 + **value * 100 + dead, &Arc::new(0));
            }
        }
        assert!(map.entries.len() <= 2 * live.len(), "{}", map.entries.len());
        assert!((0..1000).all(|key| map.get(&key).is_some()));
        assert_eq!(map.get(&7).as_deref(), Some(&7));
        assert_eq!(map.get(&1005), None);
    }
}
