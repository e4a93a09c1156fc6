-- Fails unless the claim holds the lock, and locks the row until the transaction ends. $1 name, $2 claim.
-- A shared row lock overtakes waiting writers, so overlapping checks would starve the lock's renewal.
-- An advisory lock is fair. The check takes it first, and so waits behind the writers of create.sql and swap.sql.
WITH held AS (
  SELECT body ~ (E'\nh ' || $2::text || '( [^ ]+){5} [ld]') AS held FROM {schema}.lock
  WHERE name = $1::text AND pg_advisory_xact_lock_shared(hashtextextended('{schema} ' || $1::text, 0)) IS NOT NULL
  FOR SHARE)
SELECT coalesce((SELECT '1' FROM held WHERE held), 'the lock was lost')::int
