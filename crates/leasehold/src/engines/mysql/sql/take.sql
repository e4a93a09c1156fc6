-- Polls a record, and first executes an edit if its waiter is due. Returns the record as select.sql does, with the log instead of the name.
-- An INSERT would wait for a locked row, and draw a version even if it is rejected. Only a prepared statement can be left out without an error.
-- A row that is locked after the check delays the edit, as it does a batch. As in guard.sql, time_base prevents a scan.
SELECT IF({writable}, {now}, NULL), '', IF(EXISTS(
    SELECT 1 FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name = {name} AND time_base >= 0 AND {is_due} FOR UPDATE SKIP LOCKED
  ), '{edit}', 'DO 0') INTO @leasehold_now, @leasehold_log, @leasehold_take;
PREPARE leasehold_take FROM @leasehold_take;
EXECUTE leasehold_take;
SELECT version, time_base, {now}, body, IF(token_base = 0, version, token_base), @leasehold_log FROM leasehold_lock WHERE name = {name}
