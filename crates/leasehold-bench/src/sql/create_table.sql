-- Creates a lock table in the style of ShedLock's, on PostgreSQL or MariaDB.
CREATE TABLE lock_table (name varchar(64) PRIMARY KEY, lock_until timestamp(6) NULL)
