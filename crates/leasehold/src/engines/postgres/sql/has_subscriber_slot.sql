-- True if the lock table is missing, and this database has a slot of the kind that subscribers use. $1 schema.
SELECT EXISTS (SELECT FROM pg_replication_slots WHERE plugin = 'pgoutput' AND database = current_database())
  AND NOT EXISTS (
    SELECT FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE nspname = $1 AND relname = 'lock'
  )
