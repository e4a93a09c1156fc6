-- record_edit.lua: applies requests to their own lines of a record, and grants to the waiters that fit.
-- KEYS    1 lock, 2 token counter; except on a Cluster also 3 mutex queue
-- ARGV    1 record for a free lock or '', 2 capacity, 3 life_ms of that record, 4 permits that must
--         be free or '', 5 mutex queue, 6 prefix of each client's channel name, 7 client line,
--         8 pause_us; then for each request: "action claim permits number ttl_us life_us margin_us
--         delay_us"
-- returns {WRITTEN, write} for a free lock; {APPENDED (edited) or CONFLICT, left_ms, value, now_us}
-- O(record) per request.
-- Runs after value.lua, record.lua and record_new.lua. The core's table/edit.rs has the rules.
local FIRST_REQUEST = 9
local HEADER = '^=%d+ (%d+) (%d+)\n1 (%d+) e (%d+) (%-?%d+)()\n'
local HOLD = '^\nh %x+ %d+ (%S+) (%S+) (%S+) (%d+) l (%d+)'
local WAITER = '^\nw (%x+) (%d+) (%d+) (%S+) (%S+) (%d+) (%d+)'
local format, match, max = string.format, string.match, math.max
local min_free = tonumber(ARGV[4]) or -math.huge
local client_line = ARGV[7]
local pause_us = tonumber(ARGV[8])

local value = call('GET', LOCK)
local time = call('TIME')
local now_us = time[1] * 1000000 + time[2]
if not value and ARGV[1] ~= '' then return create_record(now_us) end

local left_ms = call('PTTL', LOCK)
local rejection = { CONFLICT, left_ms, value or '', now_us }
local token_base, base_us, capacity, open_until, free, header_end = match(value or '', HEADER)
if capacity ~= ARGV[2] then return rejection end

-- From here on, times count from the record's base, and each line starts with its newline.
local now = now_us - base_us
local lines = string.sub(value, header_end, -2)
open_until, free = tonumber(open_until), tonumber(free)

local function find_line(prefix, from) return (string.find(lines, '\n' .. prefix, from, true)) end

local function line_end(start) return find_line('', start + 1) or #lines + 1 end

local function replace_line(start, line)
  lines = string.sub(lines, 1, start - 1) .. line .. string.sub(lines, line_end(start))
end

if now >= open_until or free < min_free or find_line('+') then return rejection end

local requests, request_of = {}, {}
local needs_memory = pause_us == 0
for i = FIRST_REQUEST, #ARGV do
  local r = {}
  r.action, r.claim, r.permits, r.number, r.ttl, r.life, r.margin, r.delay =
    match(ARGV[i], '^(%a+) (%x+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+)$')

  local is_new = r.action == 'join' or r.action == 'try'
  local key = is_new and r.claim or format('%s %s ', r.claim, r.permits)
  local has_line = find_line('h ' .. key) or r.action ~= 'renew' and find_line('w ' .. key)
  if is_new ~= not has_line then return rejection end

  needs_memory = needs_memory and is_new
  table.insert(requests, r)
  request_of[r.claim] = r
end

-- When memory is full, Redis rejects only a script's first write, and never this one.
if not needs_memory then call('PERSIST', COUNTER) end
local write = next_write(now_us)
local tokens = 0
local last_end = now

local function next_token()
  tokens = tokens + 1
  if tokens > TOKENS_PER_WRITE then call('INCRBY', COUNTER, '1') end
  return format('%.0f', write + tokens - 1)
end

local function hold_line(claim, permits, token, since, ends, delay, changes)
  last_end = max(last_end, ends + delay)
  return format('\nh %s %s %s %.0f %.0f %.0f l %.0f', claim, permits, token, since, ends, delay, changes)
end

local function waiter_line(r, number, since, ends)
  last_end = max(last_end, ends)
  return format('\nw %s %s %s %.0f %.0f %s %s', r.claim, r.permits, number, since, ends, r.margin, r.delay)
end

for _, r in ipairs(requests) do
  local hold = find_line('h ' .. r.claim)
  local start = hold or find_line('w ' .. r.claim)

  if r.action == 'leave' then
    replace_line(start, '')
    if hold then free = free + r.permits end
  elseif hold then
    local token, since, ends, delay, changes = match(lines, HOLD, start)
    if r.action == 'repeat' then token = next_token() end
    ends, delay = max(tonumber(ends), now + r.ttl), max(tonumber(delay), tonumber(r.delay))
    replace_line(start, hold_line(r.claim, r.permits, token, since, ends, delay, changes + 1))
    r.holds = true
  elseif start then
    local _, _, number, since, ends = match(lines, WAITER, start)
    if tonumber(r.number) > tonumber(number) then number, ends = r.number, now end
    replace_line(start, waiter_line(r, number, since, max(tonumber(ends), now + r.life)))
  else
    lines = lines .. waiter_line(r, r.number, now, now + r.life)
  end
end

-- A writer's release can grant to a thousand readers, so the text is joined only once.
local grants, kept, new_holds = {}, {}, {}
local kept_from = 1
local start = find_line('w ')
while start do
  local claim, permits, number, _, ends, margin, delay = match(lines, WAITER, start)
  local r = request_of[claim]

  if r or ends - now >= tonumber(margin) then
    if tonumber(permits) > free then break end

    local token = next_token()
    if r then
      ends, r.holds = now + r.ttl, true
    else
      table.insert(grants, { claim = claim, message = format('g %s %s %s', claim, number, token) })
    end

    free = free - permits
    table.insert(new_holds, hold_line(claim, permits, token, now, ends, delay, 0))
    table.insert(kept, string.sub(lines, kept_from, start - 1))
    kept_from = line_end(start)
  end
  start = find_line('w ', start + 1)
end
lines = table.concat(kept) .. string.sub(lines, kept_from) .. table.concat(new_holds)

for _, r in ipairs(requests) do
  if r.holds then
    open_until = math.min(open_until, now + r.ttl)
  elseif r.action == 'try' then
    replace_line(find_line('w ' .. r.claim), '')
  elseif r.action ~= 'leave' then
    open_until = math.min(open_until, now + r.life)
  end
end

if not find_line('h ') and not find_line('w ') then
  call('DEL', LOCK)
  return { APPENDED, 0, '', now_us }
end

local client = match(client_line, '^i (%x+)')
start = find_line('i ' .. client)
if start then replace_line(start, '') end
if not find_line('h ' .. client) and not find_line('w ' .. client) then client_line = '' end

local state = 'e'
if pause_us > 0 then state, open_until = 'p', math.min(open_until, now + pause_us) end
local header = format('%.0f %s %s\n1 %s %s %.0f %.0f', write, token_base, base_us, capacity, state, open_until, free)
value = RECORD .. header .. lines .. '\n' .. client_line

-- PTTL may count from the start of the script, so the key gets a second more than it needs.
local needed_ms = math.ceil((last_end - now) / 1000) + 1000
if left_ms < needed_ms then call('PEXPIREAT', LOCK, format('%.0f', now_us / 1000 + needed_ms)) end
call('SET', LOCK, value, 'KEEPTTL')

-- Without permission to publish, waiters find their grants with their next request.
for _, grant in ipairs(grants) do
  redis.pcall('PUBLISH', ARGV[6] .. string.sub(grant.claim, 1, CLIENT_ID_LENGTH), grant.message)
end
return { APPENDED, max(left_ms, needed_ms), value, now_us }
