-- Reads the next page of records. $1 the last name of the previous page.
SELECT false, {row}, name FROM {schema}.lock WHERE name > $1 ORDER BY name LIMIT 256
