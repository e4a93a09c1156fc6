-- Frees a row of the lock table. Parameters: the lock's name.
UPDATE lock_table SET lock_until = NULL WHERE name = ?
