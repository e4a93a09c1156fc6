-- Reads records; a condition follows.
SELECT version, time_base, {now}, body, IF(token_base = 0, version, token_base), name FROM leasehold_lock WHERE
