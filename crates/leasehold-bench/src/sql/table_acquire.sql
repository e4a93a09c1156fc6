-- Takes a row of the lock table if it is free or expired. Parameters: the lock's name.
UPDATE lock_table SET lock_until = CURRENT_TIMESTAMP(6) + INTERVAL '30' SECOND
WHERE name = ? AND (lock_until IS NULL OR lock_until <= CURRENT_TIMESTAMP(6))
