-- One client at a time does what follows in the same transaction. The number is "leasehol" in ASCII.
SELECT pg_advisory_xact_lock(7810756276994469740);
