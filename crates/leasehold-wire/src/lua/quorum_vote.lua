-- quorum_vote.lua: gives this node's vote to a claim, unless another claim has it.
-- KEYS    1 lock, 2 ballots, 3 membership
-- ARGV    1 claim, 2 ballot, 3 last token that the ballot stands for, 4 ttl_ms, 5 delay_ms,
--         6 slot of the lock, 7 membership as the client read it
-- returns VOTED, {TOO_LOW, largest token of the slot}, {BUSY, left_ms, value}, STALE or NO_MEMBER
-- O(1).
-- Runs after value.lua. The formats are explained in scripts.rs.
local VOTED = 1
local TOO_LOW = 2
local BUSY = 3
local STALE = 4 -- The claim was released or revoked.
local NO_MEMBER = 6 -- This node does not vote, or its membership has changed.

local LOCK = KEYS[1]
local BALLOTS = KEYS[2]
local MEMBERSHIP = KEYS[3]

local call = redis.call
local claim = ARGV[1]
local ballot = ARGV[2]
local last_token = ARGV[3]
local ttl_ms = tonumber(ARGV[4])
local delay_ms = ARGV[5]
local slot = ARGV[6]

if call('GET', MEMBERSHIP) ~= ARGV[7] then return NO_MEMBER end

local value = call('GET', LOCK)
local left_ms = 0
if value then
  left_ms = call('PTTL', LOCK)
  local mark, holder, old_delay_ms = string.match(value, VOTE_PATTERN)
  if holder == claim and mark ~= ACTIVE then return STALE end

  -- Once only the delay is left, the lease has expired, and its claim waits like any other.
  if holder ~= claim or left_ms <= tonumber(old_delay_ms) then return { BUSY, left_ms, value } end
end

-- Any two majorities share a node, so this check makes the tokens of a lock increase.
local accepted = call('HMGET', BALLOTS, slot, 'largest')
local slot_token = accepted[1]
if slot_token and tonumber(slot_token) >= tonumber(ballot) then return { TOO_LOW, slot_token } end

local largest = accepted[2]
if not largest or tonumber(largest) < tonumber(last_token) then largest = last_token end
call('HSET', BALLOTS, slot, last_token, 'largest', largest)

value = claim .. '+' .. delay_ms .. '@' .. ballot
call('SET', LOCK, value, 'PX', string.format('%.0f', math.max(left_ms, ttl_ms + delay_ms)))
return VOTED
