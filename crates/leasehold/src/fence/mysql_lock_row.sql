-- Locks a row without changing it. A new row gets the token before the writer's, so that the write itself changes it.
-- params: resource, token - 1 but at least 1, claim
INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
ON DUPLICATE KEY UPDATE token = token
