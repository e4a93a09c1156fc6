-- The settings that `leasehold doctor` checks.
SELECT name, setting FROM pg_settings
WHERE name IN ('server_version', 'fsync', 'synchronous_commit', 'synchronous_standby_names')
UNION ALL SELECT 'user', quote_ident(current_user)
