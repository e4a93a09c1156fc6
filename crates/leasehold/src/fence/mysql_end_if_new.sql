-- Ends the script if a condition holds, with the error that means success. The product overflows, and the error quotes
-- "leasehold expects this error", as in mysql_guarded_write.sql.
-- params: a resource whose row is locked, the condition
SELECT LENGTH(CONCAT(_ascii X'6c65617365686f6c6420657870656374732074686973206572726f72', token)) * 9223372036854775807
FROM leasehold_fence WHERE resource = ? AND ? FOR UPDATE
