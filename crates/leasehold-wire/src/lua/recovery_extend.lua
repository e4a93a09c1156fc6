-- recovery_extend.lua: keeps a recovery open for a client that is still restoring its holds.
-- KEYS    1 token counter, 2 recovery
-- ARGV    1 ID of the recovery
-- returns 1 if this recovery is still open, and otherwise 0
-- O(1).
local MAX_PAUSE_US = 30e6
if id ~= tonumber(ARGV[1]) then return 0 end

local pause_us = get('pause')
local extended_us = math.min(now_us - get('opened') + PAUSE_US, MAX_PAUSE_US)
if extended_us > pause_us then
  set('pause', extended_us)
  set('extension', get('extension') + extended_us - pause_us)
end
return 1
