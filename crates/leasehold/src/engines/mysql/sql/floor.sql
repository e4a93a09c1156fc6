-- Advances the version counter to the server's clock. With a SELECT instead of VALUES, it would take the table's AUTO-INC lock.
-- params: name
REPLACE INTO leasehold_lock (name, version, time_base, body) VALUES (?, {now} DIV 16, 0, '')
