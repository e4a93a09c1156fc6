-- The privileges that a read-only client needs.
GRANT USAGE ON SCHEMA {schema} TO {user};
GRANT SELECT ON {schema}.lock TO {user};
