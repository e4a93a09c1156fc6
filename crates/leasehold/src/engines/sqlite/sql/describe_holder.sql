-- Purpose: replaces the client info of a holder.
-- Arguments: ?1 resource, ?2 rank, ?3 about as JSON. Returns: nothing. Complexity: O(log rows).
UPDATE holder SET about = ?3 WHERE resource = ?1 AND rank = ?2
