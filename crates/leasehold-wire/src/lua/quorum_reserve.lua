-- quorum_reserve.lua: reserves a token of a lock on this node, without a vote.
-- KEYS    1 ballots, 2 membership
-- ARGV    1 token, 2 slot of the lock, 3 membership as the client read it
-- returns RESERVED, {TOO_LOW, largest token of the slot} or NO_MEMBER, as quorum_vote.lua does
-- O(1).
local RESERVED = 1
local TOO_LOW = 2
local NO_MEMBER = 6

local BALLOTS = KEYS[1]
local MEMBERSHIP = KEYS[2]

local call = redis.call
local token = ARGV[1]
local slot = ARGV[2]

if call('GET', MEMBERSHIP) ~= ARGV[3] then return NO_MEMBER end

local accepted = call('HMGET', BALLOTS, slot, 'largest')
local slot_token = accepted[1]
if slot_token and tonumber(slot_token) >= tonumber(token) then return { TOO_LOW, slot_token } end

local largest = accepted[2]
if not largest or tonumber(largest) < tonumber(token) then largest = token end
call('HSET', BALLOTS, slot, token, 'largest', largest)
return RESERVED
