-- Creates the table in which fences record the newest holder of each lock, for MySQL and MariaDB.
CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource varbinary(512) PRIMARY KEY,
  token bigint NOT NULL,
  claim char(32) NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
) ENGINE=InnoDB;
