-- Creates the table in which fences record the newest holder of each lock, for H2.
CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource varchar(512) PRIMARY KEY,
  token bigint NOT NULL,
  claim varchar(32) NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
);
