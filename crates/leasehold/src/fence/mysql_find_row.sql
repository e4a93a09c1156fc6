-- Sets a variable to the resource if the transaction sees its row, and otherwise to NULL. This takes a snapshot if there is none.
-- params: resource
SELECT MAX(resource) INTO @leasehold_row FROM leasehold_fence WHERE resource = ?
