-- Applies requests to their own lines of a record, and grants to the waiters that fit. The core's table/edit.rs has the rules.
-- $1 name, $2 record for a free lock or '', $3 capacity, $4 permits that must be free or NULL, $5 client, $6 its line,
-- $7 pause or NULL, $8 a line 'w CLAIM PERMITS' for each new claim;
-- for the requests: $9 claims, $10 actions, $11 how their lines start after the letter, $12 numbers, $13 TTLs,
-- $14 lives of their queue entries, $15 margins, $16 lock delays. Times are in µs.
-- Returns whether it has written, and the record.
--
-- Unlike an UPDATE, DO UPDATE starts from the latest row, so it never runs twice. It draws the tokens while it holds the row lock.
-- OFFSET 0 makes the server compute a column once. The server skips the branches of a CASE that do not apply.
WITH put AS (
  INSERT INTO {schema}.lock AS l (name, version, time_base, body)
  VALUES (CASE WHEN {await_turn} THEN $1 END, nextval('{schema}.version'), {now}, $2)
  ON CONFLICT (name) DO UPDATE SET
    version = nextval('{schema}.version'),
    token_base = CASE WHEN l.body <> '' THEN coalesce(l.token_base, l.version) END,
    (time_base, body) = (
      SELECT CASE WHEN edited IS NULL THEN {now} ELSE l.time_base END, coalesce(edited, CASE WHEN l.body = '' THEN $2 ELSE '' END)
      FROM (
        -- Step 3 writes the record, or NULL if no claim is left.
        SELECT CASE WHEN bool_or(kind <> 'i') THEN concat(
          '1 ', $3, CASE WHEN $7 IS NULL THEN ' e ' ELSE ' p ' END,
          least(min(open_until), min(now) + $7, min(now + CASE WHEN kind = 'h' OR fits THEN $13[r] ELSE $14[r] END)), ' ',
          $3 - coalesce(sum(permits) FILTER (WHERE kind = 'h' OR fits), 0), E'\n',
          string_agg(CASE
            WHEN fits AND r IS NOT NULL THEN
              concat_ws(' ', 'h', claim, permits, nextval('{schema}.version'), now, now + $13[r], $16[r], 'l 0')
            WHEN fits THEN (
              SELECT concat_ws(' ', 'h', claim, permits, token, now, split_part(line, ' ', 6), split_part(line, ' ', 8), 'l 0')
                || pg_notify('leasehold_' || left(claim, 16), concat_ws(' ', 'g', claim, split_part(line, ' ', 4), token))
              FROM (SELECT nextval('{schema}.version') AS token OFFSET 0) AS drawn)
            WHEN r IS NULL THEN line
            WHEN kind = 'h' THEN concat_ws(' ', 'h', claim, permits,
              CASE WHEN $10[r] = 'repeat' THEN nextval('{schema}.version')::text ELSE split_part(line, ' ', 4) END,
              split_part(line, ' ', 5), greatest(split_part(line, ' ', 6)::int8, now + $13[r]),
              greatest(split_part(line, ' ', 7)::int8, $16[r]), 'l', split_part(line, ' ', 9)::int8 + 1)
            WHEN $10[r] = 'join' THEN concat_ws(' ', line, $12[r], now, now + $14[r], $15[r], $16[r])
            ELSE concat_ws(' ', 'w', claim, permits, greatest(split_part(line, ' ', 4)::int8, $12[r]), split_part(line, ' ', 5),
              greatest(now + $14[r], CASE WHEN $12[r] <= split_part(line, ' ', 4)::int8 THEN split_part(line, ' ', 6)::int8 END),
              $15[r], $16[r])
          END, E'\n'), E'\n',
          CASE WHEN bool_or(starts_with(claim, $5)) THEN $6 END) END AS edited
        FROM (
          -- Step 2 adds up the permits of the holders, and then of the waiters in their order.
          SELECT *, is_eligible AND sum(permits) FILTER (WHERE kind = 'h' OR is_eligible)
            OVER (ORDER BY kind, position ROWS UNBOUNDED PRECEDING) <= $3 AS fits
          FROM (
            -- Step 1 splits the record into lines, each with the index r of its request.
            SELECT lines.*, now, open_until,
              CASE WHEN kind <> 'i' THEN split_part(line, ' ', 3)::int8 END AS permits,
              CASE WHEN kind <> 'w' THEN false WHEN r IS NOT NULL THEN true
                ELSE split_part(line, ' ', 6)::int8 - now >= split_part(line, ' ', 7)::int8 END AS is_eligible
            FROM (
              SELECT {now} - l.time_base AS now, split_part(substr(l.body, 1, 64), ' ', 4)::int8 AS open_until,
                string_to_array(l.body || $8, E'\n') AS texts
              WHERE l.body <> '' OFFSET 0
            ) AS old, LATERAL (
              SELECT position, line, line::"char" AS kind, split_part(line, ' ', 2) AS claim,
                array_position($9, split_part(line, ' ', 2)) AS r
              FROM unnest(texts) WITH ORDINALITY AS split(line, position) OFFSET 0
            ) AS lines
            WHERE kind IN ('h', 'w', 'i') AND claim <> $5 AND $10[r] IS DISTINCT FROM 'leave'
          ) AS parsed
          ORDER BY kind, position
        ) AS counted
        WHERE fits OR $10[r] IS DISTINCT FROM 'try'
      ) AS written)
  WHERE CASE WHEN l.body = '' THEN $2 <> '' ELSE (
    SELECT CASE WHEN starts_with(body, concat('1 ', $3, ' e ')) THEN
      {now} - l.time_base < split_part(body, ' ', 4)::int8
      AND ($4 IS NULL OR $4 <= split_part(split_part(body, E'\n', 1), ' ', 5)::int8)
      AND strpos(body, E'\n+') = 0
      AND NOT EXISTS (
        SELECT FROM unnest($10, $11) AS request(action, start)
        WHERE action IN ('join', 'try') = (strpos(body, E'\nh ' || start) > 0 OR action <> 'renew' AND strpos(body, E'\nw ' || start) > 0))
      END
    FROM (SELECT l.body || '' AS body OFFSET 0) AS decompressed) END
  RETURNING token_base IS NOT NULL OR $2 <> '', {row})
SELECT * FROM put
UNION ALL
SELECT false, {row} FROM {schema}.lock WHERE name = $1 AND (SELECT {skip_flush} WHERE NOT EXISTS (SELECT FROM put))
