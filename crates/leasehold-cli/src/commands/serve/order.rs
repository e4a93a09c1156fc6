//! Sorts the lists of the dashboard.

/// Two numbers and a name, by which an item is sorted.
pub type OrderKey<'k> = ([u64; 2], &'k str);

/// Returns the items in ascending order of their keys.
///
/// Each sorted type adds a few kilobytes to the binary, so all callers share one key type.
pub fn in_order<'k, T: Copy>(items: Vec<T>, key: impl Fn(&T) -> OrderKey<'k>) -> Vec<T> {
    let mut keys: Vec<(OrderKey<'_>, usize)> =
        items.iter().enumerate().map(|(at, item)| (key(item), at)).collect();
    keys.sort_unstable();
    keys.into_iter().map(|(_, at)| items[at]).collect()
}
