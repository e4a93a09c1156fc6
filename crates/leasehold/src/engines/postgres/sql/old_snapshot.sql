-- The oldest snapshot that keeps many dead rows in the lock table, if there is one. $1 schema.
-- Returns the number of dead rows, the owner of the snapshot, and a query that shows that owner.
--
-- Each write of a lock is a transaction, so a snapshot keeps about as many versions of a row as its age, at most.
-- A transaction that has written counts in every database, and a mere snapshot only in its own.
-- Without pg_read_all_stats, xact_start is NULL for other users. Autovacuum has no user.
SELECT n_dead_tup::text AS dead_rows, owner AS snapshot_owner, details AS snapshot_details
FROM pg_stat_user_tables, (
  SELECT 'process ' || pid AS owner, 'SELECT * FROM pg_stat_activity WHERE pid = ' || pid AS details,
    greatest(age(backend_xid), CASE WHEN datname IS NULL OR datname = current_database() THEN age(backend_xmin) END) AS xid_age,
    age(backend_xid) AS write_age
  FROM pg_stat_activity
  WHERE pid <> pg_backend_pid() AND usesysid IS NOT NULL AND (xact_start IS NULL OR xact_start < now() - interval '10 s')
  UNION ALL
  SELECT 'a prepared transaction', 'SELECT * FROM pg_prepared_xacts', age(transaction), age(transaction) FROM pg_prepared_xacts
  UNION ALL
  SELECT 'the replication slot ' || slot_name, 'SELECT * FROM pg_replication_slots', age(xmin), NULL FROM pg_replication_slots
) AS snapshots
WHERE schemaname = $1 AND relname = 'lock' AND least(n_dead_tup, coalesce(xid_age, 0)) >= 5000
ORDER BY xid_age DESC, write_age DESC NULLS LAST
LIMIT 1
