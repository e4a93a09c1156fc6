-- A text that changes whenever the server may have lost commits: its ID, and its start time if it does not flush.
-- That time is the upper part of UUID_SHORT(). Each call counts towards its next step, so only a new connection makes one.
CONCAT(@@global.server_id, IF(@@innodb_flush_log_at_trx_commit IN (1, 3) AND (@@log_bin = 0 OR @@sync_binlog = 1),
  '', CONCAT(' ', UUID_SHORT() >> 24)))
