-- The clients of the server's WAL, each with its name and role: `standby`, `other` or `unknown`.
--
-- Change-data-capture clients and subscribers use a logical slot. Archivers and backups replay nothing.
-- Without pg_read_all_stats, `state` and `replay_lsn` are NULL for every row.
SELECT coalesce(application_name, ''), CASE
  WHEN pid IN (SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical') THEN 'other'
  WHEN state IS NULL THEN 'unknown'
  WHEN replay_lsn IS NULL THEN 'other'
  ELSE 'standby' END
FROM pg_stat_replication
ORDER BY 1
