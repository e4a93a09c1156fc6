-- Removes free records, except those that are locked or were used since. $1 names, $2 versions.
DELETE FROM {schema}.lock WHERE name = ANY (ARRAY(
  SELECT l.name FROM unnest($1, $2) AS r(name, version), LATERAL (
    SELECT name FROM {schema}.lock WHERE name = r.name AND version = r.version AND body = '' FOR UPDATE SKIP LOCKED) AS l))
