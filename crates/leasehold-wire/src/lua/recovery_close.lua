-- recovery_close.lua: answers the roll call of a recovery, and closes the recovery if it is over.
-- KEYS    1 token counter, 2 recovery
-- ARGV    1 largest token that the client has seen, 2 its floor, 3 ID of the recovery,
--         4 the client that answers, or ''
-- returns 1 if this recovery is still open, and otherwise 0
-- O(1).
local client = ARGV[4]
if id ~= tonumber(ARGV[3]) then return 0 end

-- If the clock is behind the floor, other clients may have had larger tokens than those reported.
local high = get('high')
if tonumber(ARGV[2]) <= math.max(high, now_us) then set('high', math.max(high, tonumber(ARGV[1]))) end

if client ~= '' and get('answer ' .. client) ~= id then
  set('answer ' .. client, id)
  set('unanswered', get('unanswered') - 1)
end

-- A backward step of the clock must not lengthen the pause by that much.
if now_us < get('opened') then set('opened', now_us) end

-- If the roll call reaches all holders, each answer also ends that holder's extension.
local is_answered = get('unanswered') <= 0 and get('pause') == get('extension')
if not is_answered and now_us < get('opened') + math.max(get('pause'), PAUSE_US) then return 1 end

close()
return 0
