-- Advances the version counter to the server's clock.
-- params: name
REPLACE INTO leasehold_lock (name, version, time_base, body) SELECT ?, {now} DIV 16, 0, ''
