package redisfence

import "time"

// retention is how long Redis remembers a version, and the last write of each writer.
const retention = time.Minute

// script is what every operation runs. The fence's value is "TOKEN VERSION ORIGIN COUNT LAST", or
// only the first two after a repair. The version changes whenever requests with the old one must not be
// applied any more. ORIGIN and COUNT are those of a [memory.Position], and LAST is the fresh version
// of the last write.
//
//	KEYS  the fence, the key that keeps its version open, the writer's, the operation's own
//	ARGV  token, the version that the handle knows or "", a fresh version, "ask" or
//	      "raise", the operation, the write's number or "", retention, the position that
//	      the holder has seen or "", the user's script or "", Config.AssumeNoEviction, the
//	      operation's own
//
// The script takes its own keys and arguments out of those tables, and compiles the user's script as a
// separate chunk. The user's script therefore finds the globals as EVAL sets them, and none of our variables.
//
// It returns a list, whose first element is the verdict. A position is "ORIGIN COUNT".
//
//	ok VERSION POSITION [RESULT]   admitted and done, by this request or by an earlier attempt
//	done                           done by an earlier attempt, whose result was not kept
//	moved VERSION POSITION         not done: the fence's version differs from the handle's
//	ask                            not done: the token would raise the fence, verify it first
//	stale TOKEN                    refused: the fence is higher
//	lost                           refused: the fence is behind what this holder has seen
//	broken VALUE                   refused: this value is not a fence
//	invalid TEXT                   refused: the user's script or Redis's configuration cannot be used
//	error TEXT [noted]             Redis's error; nothing of the operation was done or, with a
//	                               user's script, only what it did before the error. Unless
//	                               noted is there, a duplicate can still be done
//
// Errors are caught and returned this way so that it does not matter how a client library
// distinguishes errors of the server from those of the network.
//
// No write is applied twice. A write is applied only with an open version, which stays open for the
// retention period, and every write with that version is remembered for at least as long. Any
// forgotten write was therefore sent with a version that is now closed. A closed version still admits
// a write if the fence is where its holder last saw it, because an earlier attempt of the write would
// have moved the fence. This lets deletes succeed while Redis is evicting every key that expires.
// Every other operation replaces a closed version, so such a write cannot land after a read.
//
// A full Redis refuses commands that need memory, but only until a script has run its first write
// command, which may be a DEL. The script uses this to update its own small records, so that data
// can still be read and deleted. It never runs the caller's write after such a DEL.
const script = parseFence + `
local function take(list, n)
	local taken = {}
	for i = 1, n do taken[i] = table.remove(list, 1) end
	return unpack(taken)
end

local fence, open, writer = take(KEYS, 3)
local token, known, fresh, may, op, number, retention, seen, source, assumeNoEviction = take(ARGV, 10)
local writes = number ~= ''

local user, mistake
if op == 'run' then user, mistake = loadstring(source, '@user_script') end
if mistake then return {'invalid', 'Error compiling script: ' .. mistake} end

-- Tokens are decimal text: numbers lose digits beyond 2^53. The operator < asks
-- the server's locale, so bytes are compared one by one.
local function higher(a, b)
	if #a ~= #b then return #a > #b end
	for i = 1, #a do
		if a:byte(i) ~= b:byte(i) then return a:byte(i) > b:byte(i) end
	end
	return false
end

local function failed(answer)
	return type(answer) == 'table' and type(rawget(answer, 'err')) == 'string' and answer.err
end

local function short(result)
	if type(result) == 'table' then return (rawget(result, 'ok') or rawget(result, 'err')) ~= nil end
	return type(result) ~= 'string' or #result < 1000
end

local value = redis.pcall('GET', fence)
if failed(value) then return {'error', value.err} end
local stands, version, origin, count, last = '0', '', '0', 0, '0'
if value then stands, version, origin, count, last = parse(value) end

local function position()
	return string.format('%s %d', origin, count)
end

-- A full Redis is made to replace a fence, though not to add one, by deleting a key
-- that the caller writes next. From then on, it refuses nothing.
local forced = false
local function store(version, spare)
	local text = table.concat({token, version, position(), last}, ' ')
	local err = failed(redis.pcall('SET', fence, text))
	if err and value and string.find(err, 'OOM') then
		forced = true
		redis.pcall('DEL', spare)
		err = failed(redis.pcall('SET', fence, text))
	end
	return err
end

local function stand(version)
	return store(version, open) or failed(redis.pcall('SET', open, version, 'PX', retention))
end

-- A duplicate is answered like the request, wherever the fence stands by now.
local note = writes and redis.pcall('GET', writer)
if failed(note) then return {'error', note.err} end
if note then
	local done, reached, kept, result = cmsgpack.unpack(note)
	if done >= tonumber(number) then
		if not kept then return {'done'} end
		if failed(result) then return {'error', result.err, 'noted'} end
		return {'ok', known == '' and fresh or known, reached, result}
	end
end
if last == fresh then return {'done'} end -- the note was evicted

if not stands then return {'broken', value} end
if higher(stands, token) then return {'stale', stands} end

local seenOrigin, seenCount = string.match(seen, '^(%x+) (%d+)$')
local lost = stands ~= token and (known ~= '' or seen ~= '')
if seen ~= '' and (origin ~= seenOrigin or count < tonumber(seenCount)) then lost = true end

-- A replica has an old fence and old data, so neither is reported from there. It refuses this SET,
-- which changes nothing. A write finds out when it is recorded.
if value and (lost or not writes) then
	local err = failed(redis.pcall('SET', fence, value, 'NX'))
	if err and string.find(err, 'READONLY') then return {'error', err} end
end
if lost then return {'lost'} end

if stands ~= token then
	if may == 'ask' then return {'ask'} end
	local info = redis.pcall('INFO', 'memory')
	local policy = type(info) == 'string' and string.match(info, 'maxmemory_policy:(%a+)')
	if not policy and assumeNoEviction ~= 'true' then
		return {'invalid', 'INFO does not show whether Redis evicts fences (' .. (failed(info) or 'it has no maxmemory_policy') ..
			'): allow this user +info, or set Config.AssumeNoEviction if you know that the policy is noeviction'}
	end
	if policy == 'allkeys' and not string.find(info, 'maxmemory:0', 1, true) then
		return {'invalid', 'maxmemory-policy allkeys-* evicts fences, and is not supported: use noeviction'}
	end
	origin, count = fresh, 0
	local err = stand(fresh)
	if err then return {'error', err} end
	version = fresh
	if writes and forced then return {'moved', version, position()} end
else
	local needsOpen = not writes or seen ~= position()
	if needsOpen and redis.pcall('GET', open) ~= version or op == 'barrier' and known == version then
		version = redis.sha1hex(version .. fresh):sub(1, 16) -- not fresh itself, which a duplicate would bring back
		local err = stand(version)
		if err then return {'error', err} end
	end
	if writes and known ~= version then return {'moved', version, position()} end
end

local function expiring(key, text, ttl)
	if ttl == '0' then return redis.pcall('SET', key, text) end
	return redis.pcall('SET', key, text, 'PX', ttl)
end

local function cas(key, existed, old, exists, new, ttl)
	local now = redis.pcall('GET', key)
	if failed(now) then return now end
	if now and existed == '0' or not now and existed == '1' or now and now ~= old then return 0 end
	local answer
	if exists == '0' then answer = redis.pcall('DEL', key) else answer = expiring(key, new, ttl) end
	if failed(answer) then return answer end
	return 1
end

local result
if op == 'get' then
	result = redis.pcall('GET', KEYS[1])
elseif op == 'set' then
	result = expiring(KEYS[1], unpack(ARGV))
elseif op == 'delete' then
	result = redis.pcall('DEL', KEYS[1])
elseif op == 'cas' then
	result = cas(KEYS[1], unpack(ARGV))
elseif op == 'run' then
	local fine
	fine, result = pcall(user)
	if not fine then result = {err = failed(result) or tostring(result)} end
end
if writes then
	-- This comes last, so that a full Redis decides by the operation's own command.
	count, last = count + 1, fresh
	local kept = short(result)
	local note = cmsgpack.pack(tonumber(number), position(), kept, kept and result)
	local err = store(version, writer) or failed(redis.pcall('SET', writer, note, 'PX', retention))
	if err then return {'error', err} end
end
if failed(result) then return {'error', result.err, 'noted'} end
return {'ok', version, position(), result}
`

// parseFence is the prelude of every script. It defines parse, which returns the parts of a fence's value, or nil.
const parseFence = `
local function parse(value)
	if string.match(value, '^%d+ %x+$') then value = value .. ' 0 0 0' end
	local token, version, origin, count, last = string.match(value, '^([1-9]%d*) (%x+) (%x+) (%d+) (%x+)$')
	return token, version, origin, count and tonumber(count), last
end
`

// lowerScript repairs a fence: it lowers it from ARGV[1] to ARGV[2], with the version
// ARGV[3]. A duplicate of the request finds the fence repaired.
const lowerScript = parseFence + `
local value = redis.call('GET', KEYS[1])
local stands = value and parse(value)
local repaired = ARGV[2] .. ' ' .. ARGV[3]
if stands ~= ARGV[1] and value ~= repaired then return {'stands', stands or ''} end
redis.call('SET', KEYS[1], repaired)
return {'ok'}
`

// highestScript reads a fence.
const highestScript = parseFence + `
local value = redis.call('GET', KEYS[1])
if not value then return {'none'} end
local stands = parse(value)
if not stands then return {'broken', value} end
return {'stands', stands}
`
