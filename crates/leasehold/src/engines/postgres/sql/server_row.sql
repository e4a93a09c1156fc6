-- Returns the server's identity, and the server row with the columns of load.sql. Its version is 0 if it is missing.
-- The identity is NULL on a server that accepts no writes.
SELECT CASE WHEN current_setting('transaction_read_only') = 'off' THEN ({identity}) END,
  coalesce(version, 0), coalesce(time_base, 0), {now}, coalesce(body, ''), 0::int8
FROM (SELECT) AS one LEFT JOIN {schema}.lock ON name = E'\x01server'
