-- Replaces the record that was read (compare-and-swap), and notifies clients in the same commit.
-- $1 name, $2 version, $3 time base or NULL, $4 record, $5 how long after the old time base the write is valid, in µs,
-- $6 channels, $7 messages, $8 offsets of their tokens from the new version.
WITH put AS (
  UPDATE {schema}.lock
  SET version = nextval('{schema}.version'), token_base = NULL, time_base = coalesce($3, {now}), body = $4
  WHERE name = {first} AND version = $2 AND {await_turn} AND {now} - time_base < $5
  RETURNING version)
SELECT true, version, 0::int8, 0::int8, ''::text, version + 0 * (
    SELECT count(pg_notify(n.channel, n.message || (put.version + n.token)))
    FROM unnest($6::text[], $7::text[], $8::int8[]) AS n(channel, message, token) WHERE {may_notify})
  FROM put
UNION ALL
SELECT false, {row} FROM {schema}.lock WHERE name = $1 AND (SELECT {skip_flush} WHERE NOT EXISTS (SELECT FROM put))
