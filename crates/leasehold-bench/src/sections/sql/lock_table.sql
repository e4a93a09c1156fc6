-- A lock table in the style of ShedLock's: its definition, an acquire and a release. {key} names the lock.
CREATE TABLE locks (name text PRIMARY KEY, lock_until timestamptz);
INSERT INTO locks VALUES ('{key}', now() + '30 s')
  ON CONFLICT (name) DO UPDATE SET lock_until = now() + '30 s' WHERE locks.lock_until <= now();
UPDATE locks SET lock_until = now() WHERE name = '{key}'
