-- Purpose: replaces the client info of a waiter.
-- Arguments: ?1 resource, ?2 arrival, ?3 about as JSON. Returns: nothing. Complexity: O(log rows).
UPDATE waiter SET about = ?3 WHERE resource = ?1 AND arrival = ?2
