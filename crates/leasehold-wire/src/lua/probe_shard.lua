-- probe_shard.lua: reads the token counter on the shard to which a proxy routes another key.
-- KEYS    1 a key that selects the shard, 2 token counter
-- ARGV    none
-- returns the counter, or 0 if this shard has none
-- O(1). Writes nothing.
local counter = redis.call('GET', KEYS[2])
return counter and tonumber(counter) or 0
