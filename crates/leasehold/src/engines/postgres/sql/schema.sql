-- The schema of the tables. Needs the privilege to create schemas, even if this one exists.
CREATE SCHEMA IF NOT EXISTS {schema};
