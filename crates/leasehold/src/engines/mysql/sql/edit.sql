-- Applies requests to their own lines of a record, or writes the record of a free lock.
-- The core's table/take.rs has the rules. If the row existed, the log is the edit's number after a write, and otherwise 0.
--
-- Only an INSERT can draw a version, which it does before it waits for the row. So it rejects the edit if a newer write came first.
-- Each assignment sees the results of those before it. After the first, token_base is 0 if the lock was free.
-- As in put_batch.sql, the later ones take the drawn version for a success, and an overflow rules out that the row had it before.
-- No assignment reads the log, since servers evaluate user variables in no defined order.
INSERT INTO leasehold_lock (name, version, time_base, body) VALUES ({name}, NULL, {time_base}, {new_record}) ON DUPLICATE KEY UPDATE
  token_base = IF({may_write}, IF(body = '', 0, IF(token_base = 0, version, token_base)), token_base)
    + 0 * (9223372036854775807 + (version = VALUES(version))),
  version = IF({may_write}, VALUES(version), version),
  body = IF(version = VALUES(version), IF(body = '', VALUES(body), {edited}), body),
  time_base = IF(version = VALUES(version) AND (token_base = 0 OR body = ''), @leasehold_now, time_base)
    + 0 * LENGTH(@leasehold_log := CONCAT(IF(version = VALUES(version), {number}, 0)))
