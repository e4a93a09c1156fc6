-- Serializes the rest of the transaction across clients. The number is "leasehol" in ASCII.
SELECT pg_advisory_xact_lock(7810756276994469740);
