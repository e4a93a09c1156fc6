-- Fails unless the claim holds the lock, and locks the row until the transaction ends. A subquery with two rows raises the error.
-- The claim has the collation of the caller's connection, which may be incompatible with that of the record.
-- params: name, claim
SELECT IF((
    SELECT COUNT(*) FROM leasehold_lock WHERE name = ?
      AND CONVERT(body USING utf8mb4) REGEXP CONCAT(CHAR(10 USING utf8mb4), 'h ', CONVERT(? USING utf8mb4) COLLATE utf8mb4_bin, '( [^ ]+){5} [ld]') FOR UPDATE
  ) = 1 AND {writable}, 1, (SELECT 1 UNION ALL SELECT 2)) AS held
