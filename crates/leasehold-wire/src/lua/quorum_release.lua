-- quorum_release.lua: takes a claim's vote back, and notifies the first waiter.
-- KEYS    1 lock, 2 ballots, 3 gate: a lock on one of the nodes, which the first waiter holds
-- ARGV    1 claim, 2 largest ballot that it used ("" if not known: any vote is taken back), 3 slot
--         of the lock, 4 channel prefix, 5 mode (optional): "keep" keeps others out for a while,
--         "revoke" (by an operator) waits for the holder's release, "now" (by an operator) does
--         not, 6 keep_ms
-- returns 1 released; 2 the lock is free; {3, left_ms, value} another claim has it; 4 as 1, and
--         another claim waits; 5 as 2, and another claim waits
-- O(1).
local call, LOCK, BALLOTS, mode = redis.call, KEYS[1], KEYS[2], ARGV[5]
local value = call('GET', LOCK)
local mark, claim, delay_ms, ballot = string.match(value or '', '^([~!]?)(%x+)%+(%d+)@(%d+)$')
local used = ARGV[2] ~= '' and ARGV[2] + 0
if used and not (claim == ARGV[1] and ballot + 0 >= used) then
  -- A vote request of this claim may still be on its way, on another connection. From now on, its
  -- ballot is too low.
  local largest = call('HGET', BALLOTS, ARGV[3]) or '0'
  if largest + 0 < used then redis.pcall('HSET', BALLOTS, ARGV[3], ARGV[2]) end
end
local is_ours = claim == ARGV[1] and not (used and ballot + 0 > used)
local function first_waiter() return string.match(call('GET', KEYS[3]) or '', '^(%x+)%+') end
-- Without the right to publish, the waiter finds the lock free by its next request.
local function wake(waiter)
  redis.pcall('PUBLISH', ARGV[4] .. string.sub(waiter, 1, 16), 'again ' .. waiter)
end
if value and not is_ours then
  -- The first waiter may have this node's vote, while the released claim had the other nodes'.
  if claim and claim ~= ARGV[1] and claim == first_waiter() then wake(claim) end
  return { 3, call('PTTL', LOCK), value }
end
if is_ours then
  if mode == 'revoke' or mode == 'now' then
    local sent = redis.pcall('PUBLISH', ARGV[4] .. string.sub(claim, 1, 16), 'revoked ' .. claim)
    -- If the holder cannot be notified, nothing is taken away at once.
    if mode == 'now' and type(sent) == 'table' then
      return redis.error_reply('NOPUBLISH ' .. sent.err)
    end
  end
  if mark == '~' and mode ~= 'now' then return 1 end
  if mode == 'revoke' then
    call('SET', LOCK, '!' .. claim .. '+' .. delay_ms .. '@' .. ballot, 'KEEPTTL')
    return 1
  end
  -- A lease that has ended keeps others out for its delay only.
  if mode == 'keep' and mark == '' and call('PTTL', LOCK) > delay_ms + 0 then
    call('SET', LOCK, '~' .. claim .. '+0@' .. ballot, 'PX', ARGV[6])
    return 1
  end
  call('DEL', LOCK)
end
-- The claim may have had the votes of other nodes only, and the first waiter hears of it here.
local next = first_waiter()
if not next or next == ARGV[1] then return is_ours and 1 or 2 end
wake(next)
return is_ours and 4 or 5
