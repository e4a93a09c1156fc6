-- Reads the next page of records with the columns of select.sql, and skips those that were freed recently.
-- {after}: the last name of the previous page; {end}: the last name to scan;
-- {min_free_age}: µs for which a free record is skipped; {limit}: rows to return.
SELECT version, time_base, {now}, body, IF(token_base = 0, version, token_base), name
FROM leasehold_lock FORCE INDEX (PRIMARY)
WHERE name > {after} AND name <= {end}
  AND (body <> '' OR time_base <= {now} - {min_free_age})
ORDER BY name LIMIT {limit}
