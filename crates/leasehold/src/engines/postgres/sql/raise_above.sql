-- Makes all later versions exceed a token. $1 token. The lock is that of alone.sql, and the margin that of floor.sql.
SELECT (SELECT setval('{schema}.version', $1 + 1000000) FROM {schema}.version WHERE last_value < $1 AND alone IS NOT NULL)
FROM pg_advisory_xact_lock(7810756276994469740) AS alone
