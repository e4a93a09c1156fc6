-- quorum_release.lua: withdraws a claim's vote, and notifies the first waiter.
-- KEYS    1 lock, 2 ballots, 3 gate
-- ARGV    1 claim, 2 largest ballot that it used ("" withdraws any of its votes), 3 slot of the
--         lock, 4 channel prefix, 5 release mode (optional), 6 cooldown_ms
-- returns {HELD_BY_OTHER, left_ms, value}, or one of the other codes
-- O(1).
-- Runs after value.lua. The formats are explained in scripts.rs.
local RELEASED = 1
local FREE = 2
local HELD_BY_OTHER = 3
local RELEASED_WITH_WAITERS = 4
local FREE_WITH_WAITERS = 5

local LOCK = KEYS[1]
local BALLOTS = KEYS[2]
local GATE = KEYS[3]

local call = redis.call
local claim = ARGV[1]
local last_ballot = ARGV[2] ~= '' and tonumber(ARGV[2])
local slot = ARGV[3]
local mode = ARGV[5]
local cooldown_ms = ARGV[6]

local function first_waiter() return string.match(call('GET', GATE) or '', '^(%x+)%+') end

-- Without permission to publish, a waiter finds the lock free with its next request.
local function notify(recipient, event)
  local channel = ARGV[4] .. string.sub(recipient, 1, CLIENT_ID_LENGTH)
  return redis.pcall('PUBLISH', channel, event .. ' ' .. recipient)
end

local value = call('GET', LOCK)
local mark, holder, delay_ms, ballot = string.match(value or '', VOTE_PATTERN)

-- A vote request of this claim may still be in flight, on another connection. From now on, its
-- ballot is too low.
if last_ballot and not (holder == claim and tonumber(ballot) >= last_ballot) then
  local slot_token = tonumber(call('HGET', BALLOTS, slot) or '0')
  if slot_token < last_ballot then redis.pcall('HSET', BALLOTS, slot, ARGV[2]) end
end

-- A late release must leave the vote of a later round alone.
local held = holder == claim and not (last_ballot and tonumber(ballot) > last_ballot)
if value and not held then
  -- The first waiter may have this node's vote, while the released claim had the other nodes'.
  local is_waiter = holder and holder ~= claim and holder == first_waiter()
  if is_waiter and mode ~= 'quiet' then notify(holder, 'again') end
  return { HELD_BY_OTHER, call('PTTL', LOCK), value }
end

if held then
  if mode == 'revoke' or mode == 'now' then
    -- A lock is never force-released unless its holder can be notified.
    local sent = notify(claim, 'revoked')
    if mode == 'now' and type(sent) == 'table' then
      return redis.error_reply('NOPUBLISH ' .. sent.err)
    end
  end

  -- A repeated release must not cut the cooldown short.
  if mark == COOLDOWN and mode ~= 'now' then return RELEASED end

  if mode == 'revoke' then
    call('SET', LOCK, REVOKED .. claim .. '+' .. delay_ms .. '@' .. ballot, 'KEEPTTL')
    return RELEASED
  end

  -- An expired lease, of which only the delay is left, starts no cooldown.
  if mode == 'keep' and mark == ACTIVE and call('PTTL', LOCK) > tonumber(delay_ms) then
    call('SET', LOCK, COOLDOWN .. claim .. '+0@' .. ballot, 'PX', cooldown_ms)
    return RELEASED
  end

  call('DEL', LOCK)
end

-- The claim may have had only the votes of other nodes, so the waiter is notified in either case.
local waiter = first_waiter()
if not waiter or waiter == claim then return held and RELEASED or FREE end

if mode ~= 'quiet' then notify(waiter, 'again') end
return held and RELEASED_WITH_WAITERS or FREE_WITH_WAITERS
