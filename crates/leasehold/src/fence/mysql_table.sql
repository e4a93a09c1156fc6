-- Creates the table of the newest writers. A token of 0 stands for a writer that came too late.
CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource varbinary(512) PRIMARY KEY,
  token bigint NOT NULL,
  claim char(32) NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
) ENGINE=InnoDB
