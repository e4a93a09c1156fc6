-- The publications that include every new table of a schema. $1 schema. Needs PostgreSQL 15.
SELECT pubname::text FROM pg_publication
JOIN pg_publication_namespace ON pnpubid = pg_publication.oid
JOIN pg_namespace ON pg_namespace.oid = pnnspid
WHERE nspname = $1 AND (pubinsert OR pubupdate OR pubdelete)
ORDER BY 1
