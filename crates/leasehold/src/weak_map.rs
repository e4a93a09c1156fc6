//! A map of weak references.

use rustc_hash::FxHashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

#[derive(Debug)]
pub(crate) struct WeakMap<K, V> {
    places: FxHashMap<K, Weak<V>>,
    /// At this size, the next insert removes the entries of dropped values.
    crowded: usize,
}

const FEW: usize = 64;

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> WeakMap<K, V> {
        WeakMap { places: FxHashMap::default(), crowded: FEW }
    }
}

impl<K: Hash + Eq, V> WeakMap<K, V> {
    /// Returns the value of this key, if it is still alive.
    pub(crate) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.places.get(key)?.upgrade()
    }

    /// Inserts a value, or replaces the one under this key.
    pub(crate) fn insert(&mut self, key: K, value: &Arc<V>) {
        if self.places.len() >= self.crowded {
            self.places.retain(|_, value| value.strong_count() > 0);
            // Doubling amortizes the cost: each prune is preceded by as many inserts as it keeps
            // entries.
            self.crowded = FEW.max(2 * self.places.len());
        }
        self.places.insert(key, Arc::downgrade(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lives_is_found_and_what_is_dead_takes_no_room() {
        let mut map = WeakMap::default();
        let living: Vec<_> = (0..1000).map(Arc::new).collect();
        for value in &living {
            map.insert(**value, value);
            for dead in 0..100 {
                map.insert(1000 + **value * 100 + dead, &Arc::new(0));
            }
        }
        assert!(map.places.len() <= 2 * living.len(), "{}", map.places.len());
        assert!((0..1000).all(|key| map.get(&key).is_some()));
        assert_eq!(map.get(&7).as_deref(), Some(&7));
        assert_eq!(map.get(&1005), None);
    }
}
