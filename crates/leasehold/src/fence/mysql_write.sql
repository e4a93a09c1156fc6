-- Fails if a newer holder has written, and locks the row until the transaction ends. MySQL assigns from left to right.
-- params: resource, token, claim
INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE
  token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), VALUES(token), 0),
  claim = VALUES(claim)
