-- Does the work of alone.sql and floor.sql in one statement, and returns a version that all later writes exceed.
-- There is none if each session caches numbers of its own.
SELECT (
  SELECT CASE WHEN last_value < {now} - 1000000 THEN setval('{schema}.version', {now})
    WHEN (SELECT seqcache FROM pg_sequence WHERE seqrelid = '{schema}.version'::regclass) = 1 THEN last_value
    ELSE 0 END
  FROM {schema}.version WHERE alone IS NOT NULL)
FROM pg_advisory_xact_lock(7810756276994469740) AS alone
