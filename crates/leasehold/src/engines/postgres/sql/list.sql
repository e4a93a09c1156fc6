-- Reads the next records. $1 the name before them.
SELECT false, {row}, name FROM {schema}.lock WHERE name > $1 ORDER BY name LIMIT 256
