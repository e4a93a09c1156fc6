-- Releases a mutex and grants it to the first waiter, without a read. The core's hand_off.rs has the rules.
-- $1 name, $2 the holder's claim, $3 whether the lock is hot, $4 how many appended requests the record may have. Times are in µs.
-- Returns whether it has written, the record if it has not, and whether the client's next claim is next in line.
--
-- The update draws its version while the first step holds the row lock, so that a smaller token is never granted after a larger one.
WITH old AS (
  SELECT * FROM {schema}.lock WHERE name = {first} AND {await_turn} FOR UPDATE
), lines AS MATERIALIZED (
  -- There are none unless the claim holds a mutex. The owner of a line is its claim or its client.
  SELECT position, line, line::"char" AS kind, split_part(line, ' ', CASE line::"char" WHEN '+' THEN 3 ELSE 2 END) AS owner
  FROM old, unnest(string_to_array(rtrim(substr(body, 5), E'\n'), E'\n')) WITH ORDINALITY AS split(line, position)
  WHERE starts_with(body, concat(E'1 1\nh ', $2, ' '))
), queue AS MATERIALIZED (
  SELECT now, successor, (
    SELECT owner FROM lines WHERE kind IN ('w', '+') AND owner NOT IN ($2, successor) ORDER BY position LIMIT 1) AS next
  FROM (
    SELECT {now} - time_base AS now, (
      SELECT owner FROM lines WHERE kind IN ('w', '+') AND owner <> $2 ORDER BY position LIMIT 1) AS successor
    FROM old) AS first
), requests AS MATERIALIZED (
  -- The lines of the first waiter.
  SELECT position, field[CASE kind WHEN '+' THEN 5 ELSE 4 END]::int8 AS number,
    field[6]::int8 + CASE kind WHEN '+' THEN field[1]::int8 ELSE 0 END AS until, field[7]::int8 AS margin, field[8] AS delay
  FROM queue, lines, string_to_array(line, ' ') AS field WHERE kind IN ('w', '+') AND owner = successor
), entry AS MATERIALIZED (
  SELECT * FROM queue, requests ORDER BY position DESC LIMIT 1
), put AS (
  UPDATE {schema}.lock SET
    version = nextval('{schema}.version'),
    token_base = NULL,
    time_base = time_base + CASE WHEN successor IS NULL THEN now ELSE 0 END,
    body = coalesce((
      SELECT concat_ws(' ', E'1 1\nh', successor, '1 +0', now, until, delay, E'l 0\n') || coalesce((
        SELECT string_agg(line || E'\n', '' ORDER BY position) FROM lines WHERE owner NOT IN ($2, left($2, 16), successor)), '')
      FROM entry), '')
  FROM queue WHERE name = $1
    AND (
      SELECT count(*) FILTER (WHERE kind = '+') <= $4 AND bool_and(CASE
        WHEN position = 1 THEN split_part(line, ' ', 8) = 'l' AND now < split_part(line, ' ', 6)::int8
        WHEN kind <> 'i' AND owner <> $2 AND starts_with(owner, left($2, 16)) THEN false
        WHEN kind = 'w' THEN split_part(line, ' ', 3) = '1' AND split_part(line, ' ', 9) = ''
        WHEN kind = '+' THEN split_part(line, ' ', 2) = '1' AND split_part(line, ' ', 4) = '1'
        ELSE kind = 'i' END)
      FROM lines)
    AND NOT EXISTS (
      SELECT FROM entry AS last, requests AS any_line
      WHERE (last.now < any_line.until AND last.until - last.now >= last.margin
        AND (any_line.number < last.number OR any_line.position = last.position)) IS NOT TRUE)
  RETURNING version, next)
SELECT true, version, 0::int8, 0::int8, ''::text, version + 0 * (
    SELECT count(pg_notify('leasehold_' || left(claim, 16), message)) FROM (
      SELECT successor, concat_ws(' ', 'g', successor, number, put.version) FROM entry
      UNION ALL
      SELECT next, concat_ws(' ', 'n', next, 0) WHERE $3 AND {may_extend} AND next IS NOT NULL
    ) AS n(claim, message)),
  $3 AND {may_extend} AND next IS NULL
  FROM put
UNION ALL
SELECT false, {row}, false FROM old WHERE (SELECT {skip_flush} WHERE NOT EXISTS (SELECT FROM put))
