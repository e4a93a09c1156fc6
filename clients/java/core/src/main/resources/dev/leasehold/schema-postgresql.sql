-- Creates the table in which fences record the newest holder of each lock, for PostgreSQL.
CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource text PRIMARY KEY,
  token bigint NOT NULL,
  claim text NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
);
