-- quorum_join.lua: replaces a node's membership if it is still the one that the client read.
-- KEYS    1 membership
-- ARGV    1 as read ("" for none), 2 new
-- returns the membership that is there now
-- O(1).
local MEMBERSHIP = KEYS[1]
local expected = ARGV[1]
local replacement = ARGV[2]

local found = redis.call('GET', MEMBERSHIP) or ''
if found ~= expected then return found end

redis.call('SET', MEMBERSHIP, replacement)
return replacement
