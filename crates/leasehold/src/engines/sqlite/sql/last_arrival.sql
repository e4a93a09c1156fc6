-- Purpose: the arrival number of the last waiter of a resource, or 0.
-- Arguments: ?1 resource. Returns: one row. Complexity: O(log rows).
SELECT coalesce(max(arrival), 0) FROM waiter WHERE resource = ?1
