-- release_batch.lua: releases several locks, for none of which another claim has waited.
-- KEYS    1 and all following: a lock
-- ARGV    for each lock, the value that its claim has set
-- returns the positions of the locks that have another value. They need release.lua.
-- O(locks).
local unpack = table.unpack or unpack -- Lua 5.4 has only the first, and 5.1 the second.
local released = {}
local skipped = {}

for position = 1, #KEYS do
  -- With pcall, a key of another type does not fail the other locks. MGET would be faster, but
  -- the ACL in the manual does not allow it.
  if redis.pcall('GET', KEYS[position]) == ARGV[position] then
    released[#released + 1] = KEYS[position]
  else
    skipped[#skipped + 1] = position
  end
end

-- This is the only write, so a script that fails has released nothing.
if #released > 0 then redis.call('DEL', unpack(released)) end
return skipped
