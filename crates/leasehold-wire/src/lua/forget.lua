-- forget.lua: removes one claim from a client's list, or all claims that are not detached.
-- KEYS    1 clients, 2 that client's claims
-- ARGV    1 client, 2 claim (optional)
-- returns the number of claims that remain
-- O(claims); O(1) for one claim, since a job queue may have thousands of detached holds.
-- The formats are explained in scripts.rs.
local CLAIM_FIELD_LENGTH = 16
local CLIENTS = KEYS[1]
local CLAIMS = KEYS[2]
local call = redis.call
local client = ARGV[1]
local claim = ARGV[2]

local remaining = 0
local is_running = false
if claim then
  call('HDEL', CLAIMS, claim)

  local about = call('HEXISTS', CLAIMS, 'about')
  local gone = call('HEXISTS', CLAIMS, 'gone')
  remaining = call('HLEN', CLAIMS) - about - gone
  is_running = about == 1 and gone == 0
else
  local fields = call('HGETALL', CLAIMS)
  for i = 1, #fields, 2 do
    if string.len(fields[i]) == CLAIM_FIELD_LENGTH then
      local is_detached = string.match(fields[i + 1], '^%d+ d ')
      if is_detached then
        remaining = remaining + 1
      else
        call('HDEL', CLAIMS, fields[i])
      end
    end
  end

  -- With this mark, the list is deleted together with its last detached hold.
  if remaining > 0 then call('HSET', CLAIMS, 'gone', '1') end
end

if remaining == 0 and not is_running then
  call('DEL', CLAIMS)
  call('ZREM', CLIENTS, client)
end
return remaining
