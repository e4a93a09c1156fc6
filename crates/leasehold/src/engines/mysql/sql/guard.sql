-- Ends a script at once if one of these rows is locked, or the number that exist is none of these. A subquery with two rows is an error.
-- The condition on time_base is always true. Without it, the server may scan the index, and meet other locks' rows.
SELECT IF(COUNT(*) IN ({counts}), 1, (SELECT 1 UNION ALL SELECT 2))
FROM leasehold_lock FORCE INDEX (PRIMARY) WHERE name IN ({names}) AND time_base >= 0 FOR UPDATE NOWAIT
