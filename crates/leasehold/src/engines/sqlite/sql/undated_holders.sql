-- Purpose: finds the live holds and the cooldowns under other IDs that this boot has not seen in their current version.
-- Arguments: ?1 boot. Returns: resource, rank, whether it is a cooldown, and its origin. Complexity: O(rows).
SELECT resource, rank, state = 2, boot, version, watch_boot, watch_ns, watch_version, about FROM holder
WHERE boot <> ?1 AND state IN (0, 2) AND (watch_boot IS NOT ?1 OR watch_version IS NOT version)
