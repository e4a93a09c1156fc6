-- Returns whether this client's settings reached the server (a pooler drops them), and the schemas with lock tables.
SELECT current_setting('leasehold.direct', true) = 'on' AS is_direct,
  (SELECT string_agg(nspname, ', ' ORDER BY nspname) FROM pg_namespace WHERE oid IN (
    SELECT relnamespace FROM pg_class WHERE relname = 'lock' AND relkind = 'r'
    INTERSECT SELECT relnamespace FROM pg_class WHERE relname = 'version' AND relkind = 'S')) AS schemas
