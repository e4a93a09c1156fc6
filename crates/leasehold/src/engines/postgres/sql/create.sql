-- Takes a free lock, or appends a place to a record of the same format. $1 name, $2 record, $3 place or ''.
-- No row comes back if nothing was written.
-- DO UPDATE draws the version under the row's lock, so that an older token never comes later.
INSERT INTO {schema}.lock AS l (name, version, time_base, body)
VALUES ({first}, nextval('{schema}.version'), {now}, $2)
ON CONFLICT (name) DO UPDATE SET
  version = nextval('{schema}.version'),
  time_base = CASE WHEN l.body = '' THEN {now} ELSE l.time_base END,
  token_base = CASE WHEN l.body = '' THEN NULL ELSE coalesce(l.token_base, l.version) END,
  body = CASE WHEN l.body = '' THEN $2 ELSE l.body || '+' || ({now} - l.time_base) || ' ' || $3 END
WHERE l.body = '' OR ($3 <> '' AND split_part(l.body, ' ', 1) = split_part($2, ' ', 1))
RETURNING l.body = $2, l.version, l.time_base, {now}, CASE WHEN l.body = $2 THEN '' ELSE l.body END,
  coalesce(l.token_base, l.version)
