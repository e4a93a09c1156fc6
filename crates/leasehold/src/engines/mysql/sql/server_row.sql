-- Returns the server row with the columns of select.sql, and {server} instead of its name. Its version is 0 if it is missing.
SELECT COALESCE(version, 0), COALESCE(time_base, 0), {now}, COALESCE(body, ''), 0, {server}
FROM (SELECT 1) AS one LEFT JOIN leasehold_lock ON name = {name}
