-- Returns the server's timeline and start time, and a mark if a restart loses no commits.
-- Two standbys of one primary can get the same timeline. Neon's server keeps no data of its own.
SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8) || ' ' || (extract(epoch from pg_postmaster_start_time()) * 1000000)::int8 ||
  CASE WHEN current_setting('fsync') = 'on' OR current_setting('synchronous_standby_names') = 'walproposer' THEN ' flushes' ELSE '' END
