-- The database of this session. A pooler may know it by another name.
SELECT current_database()::text
