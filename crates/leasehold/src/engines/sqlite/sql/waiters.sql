-- Purpose: the first waiters of a resource in arrival order.
-- Arguments: ?1 resource, ?2 limit. Returns: one row per waiter. Complexity: O(log rows + limit).
SELECT resource, arrival, claim, permits, capacity, ask, since_ns, ends_ns, span_ns, margin_ns, delay_ns,
       boot, version, watch_boot, watch_ns, watch_version, about
FROM waiter WHERE resource = ?1 ORDER BY arrival LIMIT ?2
