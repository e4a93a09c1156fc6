-- Sets the variable to the resource if mysql_find_row.sql has missed its row, and mysql_lock_row.sql has not created it.
-- params: the claim of a new row, resource
SELECT IF(@leasehold_row IS NULL AND claim <> ?, resource, NULL) INTO @leasehold_row
FROM leasehold_fence WHERE resource = ? FOR UPDATE
