-- Like mysql_write.sql, but it also fails if the database ignores the CHECK constraint: for a stale holder, the product
-- overflows, and the error quotes the name of the constraint. The name is in hex, so that an error that quotes this statement
-- does not match. It is joined to a column, so that no server evaluates the product in advance.
-- params: resource, token, claim
INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE
  token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), VALUES(token),
    LENGTH(CONCAT(_ascii X'615f6e657765725f686f6c6465725f6861735f7772697474656e', token))
      * 9223372036854775807),
  claim = VALUES(claim)
