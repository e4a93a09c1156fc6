-- Sets a variable to the resource if its row needs a check, and otherwise to NULL. A row that mysql_lock_row.sql has just created
-- needs none. This is a locking read, so it takes no snapshot.
-- params: whether the row is still unchecked, the claim of a new row, resource
SELECT IF(? AND claim <> ?, resource, NULL) INTO @leasehold_row FROM leasehold_fence WHERE resource = ? FOR UPDATE
