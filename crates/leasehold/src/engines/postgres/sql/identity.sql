-- Returns a text that changes whenever the server may have lost commits: its timeline, and its start time if it does not flush.
-- Neon's server keeps no data of its own, and loses none when it starts.
SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8) || CASE
  WHEN current_setting('fsync') = 'on' OR current_setting('synchronous_standby_names') = 'walproposer' THEN ''
  ELSE ' ' || (extract(epoch from pg_postmaster_start_time()) * 1000000)::int8 END
