-- The settings that `leasehold doctor` checks.
SELECT name, setting FROM pg_settings
WHERE name IN ('server_version', 'fsync', 'synchronous_standby_names')
