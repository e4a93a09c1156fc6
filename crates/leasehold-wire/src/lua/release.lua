-- release.lua: removes a claim's hold or queue entry, and grants the lock to the next claim.
-- KEYS    1 lock, 2 queue, 3 queue entries, 4 token counter
-- ARGV    1 claim and "+", 2 channel prefix, 3 release mode (optional), 4 cooldown_ms
-- returns RELEASED, FREE, {HELD_BY_OTHER, left_ms, value}, CALL_AGAIN or NEXT_IN_LINE; the error
--         NOPUBLISH if the holder cannot be notified in mode "now"
-- O(1) usually, O(queue) to leave the queue.
-- Runs after value.lua and queue.lua. The formats are explained in scripts.rs.
local RELEASED = 1
local FREE = 2 -- The claim is unknown, as with the next code.
local HELD_BY_OTHER = 3
local CALL_AGAIN = 5 -- The claim still holds the lock.
local NEXT_IN_LINE = 6 -- A hot lock was released, and no waiter is left.

local LOCK = KEYS[1]
local call = redis.call
local mode = ARGV[3]

-- The fast path: a waiter would have changed the value.
local value = call('GET', LOCK)
if value == ARGV[1] and not mode then
  call('DEL', LOCK)
  return RELEASED
end

local QUEUE = KEYS[2]
local ENTRIES = KEYS[3]
local claim = string.sub(ARGV[1], 1, CLAIM_ID_LENGTH)
local channel_prefix = ARGV[2]
local cooldown_ms = ARGV[4]

local channel = channel_prefix .. string.sub(claim, 1, CLIENT_ID_LENGTH)
local mark, holder, delay_ms = string.match(value or '', HOLD_PATTERN)
local held = holder == claim

-- This message comes first: a client that reads it before the reply to its request knows that it
-- has no grant. If the server rejects it, the script ends here, and the claim keeps the lock.
if held and mode == 'now' then
  local sent = redis.pcall('PUBLISH', channel, 'revoked ' .. claim)
  if type(sent) == 'table' then return redis.error_reply('NOPUBLISH ' .. sent.err) end
end

local waited = call('HDEL', ENTRIES, claim) == 1
if waited then call('LREM', QUEUE, '1', claim) end

local needs_notice = mode == 'revoke' or mode == 'now' and not held
if (held or waited) and needs_notice then redis.pcall('PUBLISH', channel, 'revoked ' .. claim) end

if held then
  -- A repeated release must not cut the cooldown short.
  if mark == COOLDOWN and mode ~= 'now' then return RELEASED end

  if mode == 'revoke' then
    call('SET', LOCK, REVOKED .. claim .. '+' .. delay_ms, 'KEEPTTL')
    return RELEASED
  end

  -- An expired lease, of which only the delay is left, starts no cooldown.
  if mode == 'keep' and mark == ACTIVE and call('PTTL', LOCK) > (tonumber(delay_ms) or 0) then
    call('SET', LOCK, COOLDOWN .. claim, 'PX', cooldown_ms)

    -- The first waiter retries when the key expires, but knows only the old expiry.
    local first = call('LINDEX', QUEUE, '0')
    if first then
      local client = string.sub(first, 1, CLIENT_ID_LENGTH)
      redis.pcall('PUBLISH', channel_prefix .. client, 'again ' .. first)
    end
    return RELEASED
  end
end

if held or not value then
  local outcome, skipped = grant_next()
  if held and outcome == 'unfinished' then return CALL_AGAIN end
  if held and outcome == 'none' then call('DEL', LOCK) end

  local next_in_line = mode == 'hot' and call('LINDEX', QUEUE, skipped or 0)
  if next_in_line then
    local client = string.sub(next_in_line, 1, CLIENT_ID_LENGTH)
    redis.pcall('PUBLISH', channel_prefix .. client, 'next ' .. next_in_line)
  elseif held and mode == 'hot' then
    return NEXT_IN_LINE
  end
end
if held or waited then return RELEASED end

value = call('GET', LOCK)
return value and { HELD_BY_OTHER, call('PTTL', LOCK), value } or FREE
