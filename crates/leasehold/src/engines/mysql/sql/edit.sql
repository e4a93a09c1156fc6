-- Applies requests to their own lines of a record without waiters, or writes the record of a free lock.
-- The core's table/edit.rs has the rules. If the row existed, the log is 1 after a write, and otherwise 0.
--
-- Only an INSERT can draw a version, which it does before it waits for the row. So it rejects the edit if a newer write came first.
-- Each assignment sees the results of those before it. After the first, token_base is 0 if the lock was free.
INSERT INTO leasehold_lock (name, version, time_base, body) VALUES ({name}, NULL, {time_base}, {new_record}) ON DUPLICATE KEY UPDATE
  token_base = IF(
    (@leasehold_log := IF(VALUES(version) > version AND IF(body = '', VALUES(body) <> '', IF({is_open}, {may_edit}, FALSE)), '1', '0')) = '1',
    IF(body = '', 0, IF(token_base = 0, version, token_base)), token_base),
  version = IF(@leasehold_log = '1', VALUES(version), version),
  body = IF(@leasehold_log = '1', IF(body = '', VALUES(body), {edited}), body),
  time_base = IF(@leasehold_log = '1' AND (token_base = 0 OR body = ''), @leasehold_now, time_base)
