-- Fails if the transaction's snapshot, which the inner query reads, lacks the commit of an earlier holder. The product then
-- overflows, and the error quotes "leasehold_old_snapshot", as in mysql_guarded_write.sql. A stale holder passes, and its
-- write fails. This takes a snapshot if there is none, so lock the rows of all fences first.
-- params: resource, token, resource
SELECT LENGTH(CONCAT(_ascii X'6c65617365686f6c645f6f6c645f736e617073686f74', newest.token))
  * (COALESCE((SELECT seen.token FROM leasehold_fence AS seen WHERE seen.resource = ?), 0) <> newest.token AND newest.token <= ?)
  * 9223372036854775807
FROM leasehold_fence AS newest WHERE newest.resource = ? FOR UPDATE
