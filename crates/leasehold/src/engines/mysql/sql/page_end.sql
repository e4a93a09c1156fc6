-- Finds the last name that page.sql scans. At the end of the table it is FF, which sorts after all UTF-8.
-- {after}: the last name of the previous page; {offset}: the number of rows to scan, minus one.
-- As a subquery of page.sql, it would not limit the scan. With SET, it would wait for row locks.
SELECT COALESCE((SELECT name FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name > {after} ORDER BY name LIMIT 1 OFFSET {offset}), X'FF')
INTO @leasehold_page_end
