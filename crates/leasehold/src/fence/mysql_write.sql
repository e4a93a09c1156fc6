-- Fails if a newer holder has written, and locks the row until the transaction ends. MySQL assigns from left to right.
-- A stale holder stores its token negated, which violates the CHECK constraint. Where that is ignored, a second write of
-- the row overflows, and the error quotes the name of the constraint. The name is split, so that an error that quotes this
-- statement does not match, and is joined to a column, so that no server evaluates the product in advance.
-- params: resource, token, claim
INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE
  token = CASE
    WHEN token = -VALUES(token) AND claim = VALUES(claim)
      THEN LENGTH(CONCAT('a_newer_holder' '_has_written', token)) * 9223372036854775807
    WHEN token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim))
      THEN VALUES(token)
    ELSE -VALUES(token) END,
  claim = VALUES(claim)
