-- Waits until no other transaction locks a row.
-- params: name
SELECT time_base FROM leasehold_lock WHERE name = ? FOR UPDATE
