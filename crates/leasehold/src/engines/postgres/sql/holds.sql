-- Fails unless the claim holds the lock, and locks the row until the transaction ends. $1 name, $2 claim.
-- A shared row lock overtakes waiting writers, so overlapping checks would starve the lock's renewal.
-- An advisory lock is fair. The check takes it first, and so waits behind the writers of create.sql and swap.sql.
-- That wait is limited: the writer may be waiting for an outer transaction of the same program, which waits for this check.
WITH RECURSIVE turn (key, is_granted) AS (
  SELECT key, pg_try_advisory_xact_lock_shared(key) FROM hashtextextended('{schema} ' || $1::text, 0) AS key
  UNION ALL
  SELECT key, CASE WHEN pg_sleep(0.005) IS NOT NULL THEN pg_try_advisory_xact_lock_shared(key) END FROM turn
  WHERE NOT is_granted AND clock_timestamp() < statement_timestamp() + interval '500 ms'),
held AS (
  SELECT body ~ (E'\nh ' || $2::text || '( [^ ]+){5} [ld]') AS held FROM {schema}.lock
  WHERE name = $1::text AND (SELECT count(*) FROM turn) > 0
  FOR SHARE)
SELECT coalesce((SELECT '1' FROM held WHERE held), 'the lock was lost')::int
