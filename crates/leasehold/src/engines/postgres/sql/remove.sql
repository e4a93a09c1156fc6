-- Removes a free record, unless a client has used it since. $1 name, $2 version.
DELETE FROM {schema}.lock WHERE name = $1 AND version = $2 AND body = ''
