-- The lock table. Only TiDB executes the comment, which gives all its servers one counter.
CREATE TABLE IF NOT EXISTS leasehold_lock (
  name varbinary(512) PRIMARY KEY,
  version bigint NOT NULL AUTO_INCREMENT,
  token_base bigint NOT NULL DEFAULT 0,
  time_base bigint NOT NULL,
  body longblob NOT NULL,
  KEY (version)
) ENGINE=InnoDB /*T![auto_id_cache] AUTO_ID_CACHE=1 */;
