-- Reads the next page of records, and skips those that were freed recently.
-- $1 the last name of the previous page, $2 µs for which a free record is skipped, $3 rows to scan, $4 rows to return.
-- A scan that reaches its limit also returns its last row, with true in the first column, since the next page starts there.
SELECT number = $3, {row}, name FROM (
  SELECT *, row_number() OVER (ORDER BY name ROWS UNBOUNDED PRECEDING) AS number
  FROM {schema}.lock WHERE name > $1 ORDER BY name LIMIT $3
) AS scanned
WHERE body <> '' OR time_base <= (SELECT {now} - $2) OR number = $3
ORDER BY name LIMIT $4
