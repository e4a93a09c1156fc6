-- Removes the row that advanced the version counter.
-- params: name
DELETE FROM leasehold_lock WHERE name = ?
