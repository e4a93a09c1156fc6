-- The privileges that a client needs.
GRANT USAGE ON SCHEMA {schema} TO {user};
GRANT SELECT, INSERT, UPDATE, DELETE ON {schema}.lock TO {user};
GRANT SELECT, USAGE, UPDATE ON SEQUENCE {schema}.version TO {user};
