//! Sorts the lists of the dashboard.

/// Two numbers and a name, by which an item is sorted.
pub type SortKey<'k> = ([u64; 2], &'k str);

/// Returns the items in ascending order of their keys.
///
/// Each sorted type adds a few kilobytes to the binary, so all callers share one key type.
pub fn sorted_by<'k, T: Copy>(items: Vec<T>, key: impl Fn(&T) -> SortKey<'k>) -> Vec<T> {
    let mut keys: Vec<(SortKey<'_>, usize)> = items
        .iter()
        .enumerate()
        .map(|(index, item)| (key(item), index))
        .collect();
    keys.sort_unstable();
    keys.into_iter().map(|(_, index)| items[index]).collect()
}
