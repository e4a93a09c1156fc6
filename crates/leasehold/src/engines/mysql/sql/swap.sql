-- Replaces the record that was read (compare-and-swap). Two affected rows mean success.
-- Only an INSERT can draw a version. If the row was deleted, it inserts a free lock, and never the record:
-- another client may have held the lock meanwhile, so the old holder must learn of its loss.
-- The remarks in create.sql on read-only servers and the order of assignments apply.
-- params: name, time base or NULL, version, how long after the old time base the write is valid in microseconds, record
INSERT INTO leasehold_lock (name, time_base, body) VALUES (?, IF({writable}, COALESCE(?, {now}), NULL), '') ON DUPLICATE KEY UPDATE
  version = IF(VALUES(version) > version AND version = ? AND {now} - time_base < ?, LAST_INSERT_ID(VALUES(version)), version) + {check_version},
  token_base = IF(version = VALUES(version), 0, token_base),
  time_base = IF(version = VALUES(version), VALUES(time_base), time_base),
  body = IF(version = VALUES(version), ?, body)
