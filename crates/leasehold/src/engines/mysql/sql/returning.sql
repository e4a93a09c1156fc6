-- Follows put_batch.sql or edit.sql on MariaDB. Returns the record as select.sql does, with the log instead of the name.
-- The row is sent before the commit, which a frozen client could block. So a body that may not fit into a socket's buffer is NULL.
RETURNING version, time_base, {now} AS now, IF(LENGTH(body) <= 65536, body, NULL) AS body,
  IF(token_base = 0, version, token_base) AS token_base, @leasehold_log AS log
