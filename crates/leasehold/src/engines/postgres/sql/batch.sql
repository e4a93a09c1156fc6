-- Does the work of create.sql, swap.sql and load.sql for many records in one commit, and skips locked rows.
-- $1 names, $2 versions (0 to create, NULL to load), $3 time bases, $4 records, $5 µs of validity, $6 queue entries;
-- for the notifications: $7 names, $8 channels, $9 messages, $10 offsets of their tokens from the new version.
-- Returns each existing row with its outcome: d(one), a(ppended), c(onflict), or s(een), which is a read without the row lock.
-- Rows are sent before the commit, so a frozen client could block it. Bodies that may not fit into a socket's buffer are NULL.
--
-- Only the insert can wait, for another client's commit. It runs first and in name order, so batches cannot deadlock.
-- The update draws each version while it holds the row lock, so that a smaller token is never granted after a larger one.
-- It misses a row that has changed since the statement began; that row's outcome is s(een).
-- So is that of an outdated swap or a non-blocking claim for a busy lock, which must not keep a row locked during others' commit.
WITH request AS (
  SELECT * FROM unnest({first}, $2, $3, $4, $5, $6) AS r(name, version, time_base, body, valid_for, place)
  WHERE version IS NOT NULL
), inserted AS (
  INSERT INTO {schema}.lock (name, version, time_base, body)
  SELECT name, nextval('{schema}.version'), {now}, body FROM request AS r
  WHERE version = 0 AND NOT EXISTS (SELECT FROM {schema}.lock WHERE name = r.name OFFSET 0)
  ORDER BY name COLLATE "C"
  ON CONFLICT (name) DO NOTHING
  RETURNING name, version
), locked AS (
  SELECT l.*, r.time_base AS new_time_base, r.body AS new_body, r.place, {now} AS now, CASE
    WHEN r.version <> 0 THEN CASE WHEN l.version = r.version AND {now} - l.time_base < r.valid_for THEN 'd' ELSE 'c' END
    WHEN l.body = '' THEN 'd'
    WHEN r.place <> '' AND split_part(l.body, ' ', 1) = split_part(r.body, ' ', 1) THEN 'a'
    ELSE 'c' END::"char" AS outcome
  FROM request AS r, LATERAL (
    SELECT ctid AS address, * FROM {schema}.lock
    WHERE name = r.name AND CASE WHEN r.version <> 0 THEN version = r.version ELSE body = '' OR r.place <> '' OR r.body = '' END
    FOR UPDATE SKIP LOCKED) AS l
), updated AS (
  UPDATE {schema}.lock AS l SET
    version = nextval('{schema}.version'),
    time_base = CASE WHEN outcome = 'd' THEN coalesce(new_time_base, now) ELSE l.time_base END,
    token_base = CASE WHEN outcome = 'a' THEN coalesce(l.token_base, l.version) END,
    body = CASE WHEN outcome = 'd' THEN new_body ELSE l.body || '+' || (now - l.time_base) || ' ' || place END
  FROM locked WHERE l.ctid = address AND outcome <> 'c'
  RETURNING outcome, l.version, l.time_base, now, CASE WHEN outcome = 'd' THEN '' ELSE l.body END AS body,
    coalesce(l.token_base, l.version) AS token_base, l.name
), executed AS (
  SELECT 'd'::"char", version, 0::int8, 0::int8, ''::text, version, name FROM inserted
  UNION ALL
  SELECT outcome, version, time_base, now, body, token_base + CASE WHEN name = ANY ($7) THEN 0 * (
      SELECT count(pg_notify(n.channel, n.message || (version + n.token)))
      FROM unnest($7, $8, $9, $10) AS n(name, channel, message, token) WHERE n.name = updated.name AND {may_notify}) ELSE 0 END, name
    FROM updated
  UNION ALL
  SELECT outcome, version, time_base, now, body, coalesce(token_base, version), name FROM locked
    WHERE outcome = 'c' AND (SELECT CASE WHEN EXISTS (SELECT FROM inserted) OR EXISTS (SELECT FROM updated) THEN true ELSE {skip_flush} END)
)
SELECT outcome, version, time_base, now, CASE WHEN octet_length(body) <= 65536 / cardinality($1) THEN body END, token_base, name FROM (
  SELECT * FROM executed
  UNION ALL
  SELECT 's', {row}, name FROM {schema}.lock WHERE name = ANY (ARRAY(SELECT unnest($1) COLLATE "C" EXCEPT SELECT name FROM executed))
) AS result(outcome, version, time_base, now, body, token_base, name)
