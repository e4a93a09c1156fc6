-- restore.lua: writes a client's holds, and the cooldowns that it knows, back during a recovery.
-- KEYS    1 token counter, 2 recovery; then a lock for each hold
-- ARGV    1 ID of the recovery, or '' on a Cluster, 2 prefix of each client's channel name; then for
--         each hold: "state claim token left_ms delay_ms permits capacity intact", where the state
--         is that of a line in a record, the capacity is 0 for a mutex's own value, and the claim
--         still had its lock when the counter was at `intact`
-- returns KEPT, LOST or BLOCKED for each hold; nothing if this recovery is not open
-- O(holds), and O(record) for each hold in a record.
-- Runs after value.lua and recovery.lua. The formats are explained in scripts.rs.
local KEPT = 1
local LOST = 2
local BLOCKED = 3 -- Lost, and the key has a claim that may yet be withdrawn.

local FIRST_HOLD = 3
local CLUSTER_STATE_MS = 60000
local HOLD_FIELDS = '^(%a) (%x+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+)$'
local RECORD_PATTERN = '^=(%d+) (%d+) (%d+)\n1 (%d+)[^\n]*\n(.*)$'
local HOLD_LINE = '^h (%x+) (%d+) (%+?)(%d+) %S+ %S+ %S+ (%a)'
local format, match = string.format, string.match

local is_cluster = ARGV[1] == ''
if not is_cluster and id ~= tonumber(ARGV[1]) then return {} end

-- The store has known every token up to this one.
local found = is_cluster and counter or get('found')

local function notify(claim)
  redis.pcall('PUBLISH', ARGV[2] .. string.sub(claim, 1, CLIENT_ID_LENGTH), 'lost ' .. claim)
end

local function displace(old)
  if old.mark == ACTIVE then notify(old.holder) end
  for claim in string.gmatch('\n' .. (old.lines or ''), '\nh (%x+)') do
    notify(claim)
  end
end

-- Returns nothing for a foreign client's value.
local function read_lock(lock)
  local value = redis.pcall('GET', lock)
  if not value then return { is_free = true } end
  if type(value) ~= 'string' then return nil end

  local old = {}
  old.write, old.token_base, old.base_us, old.capacity, old.lines = match(value, RECORD_PATTERN)
  if old.write then return old end

  old.mark, old.holder = match(value, HOLD_PATTERN)
  local is_ours = old.holder and #old.holder == CLAIM_ID_LENGTH and value ~= old.holder
  return is_ours and old or nil
end

local function restore_cooldown(lock, hold, old, is_latest)
  if old.holder == hold.claim then
    if old.mark == COOLDOWN then return KEPT end
  elseif not old.is_free then
    -- A waiter knows no token, so it cannot tell whether that is an earlier holder.
    if hold.token == 0 or not is_latest then return nil end
    displace(old)
  end

  call('SET', lock, COOLDOWN .. hold.claim, 'PX', hold.left_ms)
  return KEPT
end

local function restore_mutex(lock, hold, old, is_latest)
  if old.holder == hold.claim then
    -- The store may have lost renewals, or the lock's copy, which only a write brings back.
    local left_ms = math.max(call('PTTL', lock), tonumber(hold.left_ms))
    if old.mark ~= COOLDOWN then call('PEXPIRE', lock, text(left_ms)) end
    return old.mark == ACTIVE and KEPT or LOST
  end
  if not is_latest and not old.is_free then return nil end

  displace(old)
  local is_live = is_latest and hold.state ~= 'r'
  local value = (is_live and ACTIVE or REVOKED) .. hold.claim .. '+' .. hold.delay_ms
  call('SET', lock, value, 'PX', hold.left_ms)
  return is_live and KEPT or LOST
end

-- Returns a record's lines without those of `claim`, and the permits and the state of its hold.
local function other_lines(old, claim)
  local lines, own_permits, own_state = {}, nil, nil

  for line in string.gmatch(old.lines, '[^\n]+\n') do
    local holder, permits, plus, token, state = match(line, HOLD_LINE)
    -- No client accepts a grant with a low token, but it would count again after the recovery.
    local is_void = holder and token + (plus == '+' and old.token_base or 0) < MIN_COUNTER

    if holder == claim then
      own_permits, own_state = permits, state
    elseif not is_void and match(line, '^w (%x+)') ~= claim then
      table.insert(lines, line)
    end
  end
  return table.concat(lines), own_permits, own_state
end

-- The record may get more holders than it has permits, and then grants nothing until they fit.
local function restore_line(lock, hold, old, is_latest)
  if not old.lines then
    if not is_latest and not old.is_free and old.holder ~= hold.claim then return nil end
    if old.holder ~= hold.claim then displace(old) end
    old = { write = 0, token_base = now_us, base_us = now_us, capacity = hold.capacity, lines = '' }
  end

  local lines, permits, state = other_lines(old, hold.claim)
  if state == 'c' then return LOST end
  if hold.state == 'c' then state = 'c' end
  state = state or hold.is_newer and hold.state or 'r'
  -- With another capacity in use, the hold has all permits until its next renewal.
  permits = permits or old.capacity == hold.capacity and hold.permits or old.capacity

  local since_us = now_us - old.base_us
  local end_us = since_us + (hold.left_ms - hold.delay_ms) * 1000
  local line = format('h %s %s %.0f %.0f %.0f %.0f %s 0\n',
    hold.claim, permits, hold.token, since_us, end_us, hold.delay_ms * 1000, state)

  -- A new write number fails the swaps of the old text, and this header closes it to edits.
  local write = math.max(old.write + 1, now_us)
  local header = format('%.0f %.0f %.0f\n1 %s\n', write, old.token_base + 0, old.base_us + 0, old.capacity)
  local life_ms = math.max(call('PTTL', lock), hold.left_ms + 1)
  call('SET', lock, RECORD .. header .. line .. lines, 'PX', text(life_ms))
  return state == 'r' and LOST or KEPT
end

local function restore(lock, hold)
  local old = read_lock(lock)
  if not old then return LOST end

  local winner = get('lock ' .. lock)
  local is_latest = hold.is_newer and hold.token >= winner
  local write = hold.capacity ~= '0' and restore_line
    or hold.state == 'c' and restore_cooldown
    or restore_mutex

  local status = write(lock, hold, old, is_latest)
  if not status then return winner > 0 and LOST or BLOCKED end
  if hold.token > winner then set('lock ' .. lock, hold.token) end
  return status
end

local statuses = {}
for i = FIRST_HOLD, #KEYS do
  local hold, intact = {}, nil
  hold.state, hold.claim, hold.token, hold.left_ms, hold.delay_ms, hold.permits, hold.capacity, intact =
    match(ARGV[i], HOLD_FIELDS)
  hold.token = tonumber(hold.token)
  -- If the hold is newer than the store's data, that cannot include a later holder.
  hold.is_newer = hold.token > found or found <= tonumber(intact)
  table.insert(statuses, restore(KEYS[i], hold))
end

if is_cluster then call('PEXPIRE', STATE, CLUSTER_STATE_MS) end
return statuses
