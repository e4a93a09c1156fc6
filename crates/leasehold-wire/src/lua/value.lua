-- A fragment with the parts of a lock's value. scripts.rs explains the formats.
local ACTIVE = ''
local COOLDOWN = '~'
local REVOKED = '!'
local RECORD = '='
local CLAIM_ID_LENGTH = 32
local CLIENT_ID_LENGTH = 16
local HOLD_PATTERN = '^([~!]?)(%x+)%+?(%d*)$' -- mark, claim, delay_ms
local VOTE_PATTERN = '^([~!]?)(%x+)%+(%d+)@(%d+)$' -- mark, claim, delay_ms, ballot
