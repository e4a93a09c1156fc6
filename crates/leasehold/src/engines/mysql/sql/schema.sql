-- The lock table.
CREATE TABLE IF NOT EXISTS leasehold_lock (
  name varbinary(512) PRIMARY KEY,
  version bigint NOT NULL AUTO_INCREMENT,
  token_base bigint NOT NULL DEFAULT 0,
  time_base bigint NOT NULL,
  body longblob NOT NULL,
  KEY (version)
) ENGINE=InnoDB;
