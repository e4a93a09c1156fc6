-- Removes the row that moved the counter.
-- params: name
DELETE FROM leasehold_lock WHERE name = ?
