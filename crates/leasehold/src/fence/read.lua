-- read.lua: records the holder of a lock and gets a value, so that no older holder can set it afterwards.
-- KEYS    1 value, 2 the newest writer: its token and its claim
-- ARGV    1 token, 2 claim
-- returns the value, nil if there is none, or the error STALE
-- O(1).
local token, newest, claim = ARGV[1], string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) (%x+)$')
if newest then
  -- Longer digits are the larger number. Lua's own numbers are not exact above 2^53.
  local is_older = #token < #newest or (#token == #newest and token < newest)
  if is_older or (token == newest and ARGV[2] ~= claim) then
    return redis.error_reply('STALE a newer holder of the lock has written this value')
  end
end
redis.call('SET', KEYS[2], token .. ' ' .. ARGV[2])
return redis.call('GET', KEYS[1])
