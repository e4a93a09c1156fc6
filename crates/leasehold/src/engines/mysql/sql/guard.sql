-- Aborts the script at once if one of these rows is locked, or their count is unexpected. A subquery with two rows raises the error.
-- The condition on time_base is always true. Without it, the server may scan the index, and hit other locks' rows.
SELECT IF(COUNT(*) IN ({counts}), 1, (SELECT 1 UNION ALL SELECT 2))
FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name IN ({names}) AND time_base >= 0 FOR UPDATE NOWAIT
