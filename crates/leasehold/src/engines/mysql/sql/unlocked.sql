-- Reads those of the names whose rows exist and are not locked.
SELECT name FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name IN ({names}) FOR UPDATE SKIP LOCKED
