-- Selects the names whose rows exist and are not locked. As in guard.sql, time_base prevents a scan.
SELECT name FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name IN ({names}) AND time_base >= 0 FOR UPDATE SKIP LOCKED
