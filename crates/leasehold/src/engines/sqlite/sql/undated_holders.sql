-- Purpose: finds the live holds and the cooldowns of other boots that this boot has not seen in their current version.
-- Arguments: ?1 boot, ?2 its ID in earlier versions or NULL. Returns: resource, rank, version. Complexity: O(rows).
SELECT resource, rank, version FROM holder
WHERE boot <> ?1 AND boot IS NOT ?2 AND state IN (0, 2) AND (watch_boot IS NOT ?1 OR watch_version IS NOT version)
