-- The publications that include every new table of this database.
SELECT pubname::text FROM pg_publication WHERE puballtables AND (pubinsert OR pubupdate OR pubdelete) ORDER BY 1
