-- Returns the result of identity.sql, or no row on a server that accepts no writes.
SELECT {identity} FROM DUAL WHERE {writable}
