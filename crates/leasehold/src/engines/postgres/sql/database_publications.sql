-- The publications that include every new table of this database.
SELECT pubname::text FROM pg_publication WHERE puballtables ORDER BY 1
