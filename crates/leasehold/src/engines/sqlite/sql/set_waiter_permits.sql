-- Purpose: changes how the permits of a waiter are stored. Its place stays the same.
-- Arguments: ?1 resource, ?2 arrival, ?3 permits. Returns: nothing. Complexity: O(log rows).
UPDATE waiter SET permits = ?3 WHERE resource = ?1 AND arrival = ?2
