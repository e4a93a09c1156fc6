-- The ID that a server shares with its standbys and its physical copies.
SELECT system_identifier::text FROM pg_control_system()
