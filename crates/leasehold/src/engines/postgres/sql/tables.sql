-- The version sequence and the lock table.
CREATE SEQUENCE IF NOT EXISTS {schema}.version INCREMENT BY 16;
CREATE TABLE IF NOT EXISTS {schema}.lock (
  name text COLLATE "C" PRIMARY KEY,
  version bigint NOT NULL,
  token_base bigint,
  time_base bigint NOT NULL,
  body text NOT NULL
);
