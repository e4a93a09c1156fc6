-- Yields {first}, or fails with {message} unless the server has the identity {expected}.
SELECT {first} WHERE (CASE ({identity}) WHEN '{expected}' THEN 'true' ELSE '{message}' END)::bool
