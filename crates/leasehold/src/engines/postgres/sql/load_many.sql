-- Reads records, in the form of the rows of batch.sql. $1 names.
SELECT 's'::"char", {row}, name FROM {schema}.lock WHERE name = ANY ($1)
