-- registry.lua: updates a client's list of its holds and waiting claims.
-- KEYS    1 clients, 2 the client's claims
-- ARGV    1 client, 2 life_ms, 3 description (JSON), 4 number of removed claims, then these claims,
--         then for each new or changed claim: claim, age_us, state, token in base 36, resource
-- returns the number of fields: one for each claim, and the client's description
-- O(changes + log clients).
-- The formats are explained in scripts.rs.
local FIRST_REMOVED = 5
local ARGS_PER_CLAIM = 5
local CLIENTS = KEYS[1]
local CLAIMS = KEYS[2]
local call = redis.call
local client = ARGV[1]
local life_ms = ARGV[2]
local description = ARGV[3]
local first_changed = FIRST_REMOVED + tonumber(ARGV[4])

local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]
local now_ms = math.floor(now_us / 1000)

for i = FIRST_REMOVED, first_changed - 1 do call('HDEL', CLAIMS, ARGV[i]) end
call('HSET', CLAIMS, 'about', description)

for i = first_changed, #ARGV, ARGS_PER_CLAIM do
  local claim = ARGV[i]
  local age_us = tonumber(ARGV[i + 1])
  local since_ms = string.format('%.0f', math.floor((now_us - age_us) / 1000))
  local entry = since_ms .. ' ' .. ARGV[i + 2] .. ' ' .. ARGV[i + 3] .. ' ' .. ARGV[i + 4]

  -- A call on an old connection may arrive after its hold was detached.
  local is_detached = string.match(call('HGET', CLAIMS, claim) or '', '^%d+ d ')
  if not is_detached then call('HSET', CLAIMS, claim, entry) end
end

-- The client is listed for as long as its hash lives, which an earlier call may have set longer.
if call('PTTL', CLAIMS) < tonumber(life_ms) then call('PEXPIRE', CLAIMS, life_ms) end
call('ZADD', CLIENTS, string.format('%.0f', now_ms + call('PTTL', CLAIMS)), client)
call('ZREMRANGEBYSCORE', CLIENTS, '-inf', string.format('(%.0f', now_ms))

-- The set needs an expiry too: if the last client is killed, no other one removes it.
if call('PTTL', CLIENTS) < tonumber(life_ms) then call('PEXPIRE', CLIENTS, life_ms) end
return call('HLEN', CLAIMS)
