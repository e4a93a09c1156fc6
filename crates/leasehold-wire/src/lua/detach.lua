-- detach.lua: marks a hold as detached, in the list of the client that acquired it.
-- KEYS    1 clients, 2 that client's claims
-- ARGV    1 client, 2 life_ms, 3 claim, 4 token in base 36, 5 resource
-- returns 1
-- O(log clients).
-- The formats are explained in scripts.rs.
local UNKNOWN_TOKEN = '0'
local CLIENTS = KEYS[1]
local CLAIMS = KEYS[2]
local call = redis.call
local client = ARGV[1]
local life_ms = ARGV[2]
local claim = ARGV[3]
local token = ARGV[4]
local resource = ARGV[5]

local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]
local now_ms = math.floor(now_us / 1000)

local since_ms = string.format('%.0f', now_ms)
local old_entry = call('HGET', CLAIMS, claim)
if old_entry then
  -- An entry that still says `w` has the age of the wait.
  local old_since_ms, old_token = string.match(old_entry, '^(%d+) [hd] (%w+) ')
  since_ms = old_since_ms or since_ms
  if token == UNKNOWN_TOKEN then token = old_token or token end
end
-- When memory is full, Redis rejects only a script's first write. This one changes nothing.
call('HDEL', CLAIMS, '')
call('HSET', CLAIMS, claim, since_ms .. ' d ' .. token .. ' ' .. resource)

-- The client is listed for as long as its hash lives, which an earlier call may have set longer.
if call('PTTL', CLAIMS) < tonumber(life_ms) then call('PEXPIRE', CLAIMS, life_ms) end
call('ZADD', CLIENTS, string.format('%.0f', now_ms + call('PTTL', CLAIMS)), client)

-- The set needs an expiry too: if the last client is killed, no other one removes it.
if call('PTTL', CLIENTS) < tonumber(life_ms) then call('PEXPIRE', CLIENTS, life_ms) end
return 1
