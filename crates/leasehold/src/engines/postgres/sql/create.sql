-- Acquires a free lock, or appends a queue entry to a record of the same format. $1 name, $2 record, $3 queue entry or ''.
-- Returns no row if nothing was written.
-- DO UPDATE draws the version while it holds the row lock, so that a smaller token is never granted after a larger one.
INSERT INTO {schema}.lock AS l (name, version, time_base, body)
VALUES (CASE WHEN {await_turn} THEN $1 END, nextval('{schema}.version'), {now}, $2)
ON CONFLICT (name) DO UPDATE SET
  version = nextval('{schema}.version'),
  time_base = CASE WHEN l.body = '' THEN {now} ELSE l.time_base END,
  token_base = CASE WHEN l.body = '' THEN NULL ELSE coalesce(l.token_base, l.version) END,
  body = CASE WHEN l.body = '' THEN $2 ELSE l.body || '+' || ({now} - l.time_base) || ' ' || $3 END
WHERE CASE WHEN l.body = '' OR ($3 <> '' AND split_part(l.body, ' ', 1) = split_part($2, ' ', 1)) THEN true
  ELSE NOT {skip_flush} END
RETURNING l.body = $2, l.version, l.time_base, {now}, CASE WHEN l.body = $2 THEN '' ELSE l.body END,
  coalesce(l.token_base, l.version)
