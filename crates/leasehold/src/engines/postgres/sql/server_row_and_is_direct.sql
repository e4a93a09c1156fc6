-- Returns the columns of server_row.sql and of is_direct.sql, which saves a new connection a round trip.
SELECT * FROM ({server_row}) AS server, ({is_direct}) AS connection
