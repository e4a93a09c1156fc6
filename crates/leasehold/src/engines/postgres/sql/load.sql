-- Reads a record. $1 name.
SELECT false, {row} FROM {schema}.lock WHERE name = $1
