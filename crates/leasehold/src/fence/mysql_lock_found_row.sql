-- Locks the row that mysql_find_row.sql has found, if any. Without the test for NULL, MariaDB would lock a gap instead.
SELECT token FROM leasehold_fence WHERE resource = @leasehold_row AND @leasehold_row IS NOT NULL FOR UPDATE
