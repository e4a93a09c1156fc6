-- Fails unless the claim holds the lock, and locks the row until the transaction ends. $1 name, $2 claim.
WITH held AS (
  SELECT body ~ (E'\nh ' || $2::text || '( [^ ]+){5} [ld]') AS held FROM {schema}.lock WHERE name = $1::text FOR SHARE)
SELECT coalesce((SELECT '1' FROM held WHERE held), 'the lock was lost')::int
