-- Finds the last name that page.sql scans. Returns no row at the end of the table.
-- {after}: the last name of the previous page; {offset}: the number of rows to scan, minus one.
-- As a subquery of page.sql, it would not limit the scan. SET would wait for row locks, and TiDB has no SELECT … INTO.
SELECT name FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name > {after} ORDER BY name LIMIT 1 OFFSET {offset}
