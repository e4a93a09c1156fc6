-- Reads the row that a new client has written to test the server, and the log of that write.
SELECT version, body, @leasehold_log FROM leasehold_lock WHERE name = {name}
