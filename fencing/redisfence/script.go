package redisfence

import (
	"strings"
	"time"
)

// retention is how long Redis remembers a version, and the last write of each writer.
const retention = time.Minute

// script is what every operation runs. The fence's value is "TOKEN VERSION ORIGIN COUNT LAST SIZE", or
// only the first two after a repair. The version changes whenever requests with the old one must not be
// applied any more. ORIGIN and COUNT are those of a [memory.Position], and LAST is the fresh version
// of the last write.
//
// Redis can lose a data key without its fence. So the ledger, a set, names the keys that the holder has
// written and that do not expire. It can be lost, too, and SIZE is the size that it must have.
//
//	KEYS  the fence, the key that keeps its version open, the writer's, the ledger, the operation's own
//	ARGV  token, the version that the handle knows or "", a fresh version, "ask" or
//	      "raise", the operation, the write's number or "", retention, the position that
//	      the holder has seen or "", the operation's own
//
// It returns a list, whose first element is the verdict. A position is "ORIGIN COUNT".
//
//	ok VERSION POSITION [RESULT]   admitted and done, by this request or by an earlier attempt
//	done                           done by an earlier attempt, whose result was not kept
//	moved VERSION                  not done: the fence's version differs from the handle's
//	ask                            not done: the token would raise the fence, verify it first
//	stale TOKEN                    refused: the fence is higher
//	lost                           refused: the fence is behind what this holder has seen, or its data is gone
//	broken VALUE                   refused: this value is not a fence
//	error TEXT [noted]             Redis's error; nothing of the operation was done or, with a
//	                               user's script, only what it did before the error. Unless
//	                               noted is there, a duplicate can still be done
//
// Errors are caught and returned this way so that it does not matter how a client library
// distinguishes errors of the server from those of the network.
//
// No write is applied twice. A write is applied only with an open version, which stays
// open for the duration of retention, and every write with that version is remembered for at
// least as long. Anything forgotten was therefore sent with a version that has been
// closed.
//
// A full Redis refuses commands that need memory, but only until a script has sent its first
// write command, which may be a DEL. The script uses that to keep its own small records, so that
// data can still be read and deleted. It never runs the command of a write after such a DEL.
const script = parseFence + `
local fence, open, writer, ledger = unpack(KEYS, 1, 4)
local token, known, fresh, may, op, number, retention, seen = unpack(ARGV, 1, 8)
local writes = number ~= ''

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
	return type(answer) == 'table' and answer.err
end

local function short(result)
	if type(result) == 'table' then return (result.ok or result.err) ~= nil end
	return type(result) ~= 'string' or #result < 1000
end

local value = redis.pcall('GET', fence)
if failed(value) then return {'error', value.err} end
local stands, version, origin, count, last, size = '0', '', '0', 0, '0', 0
if value then stands, version, origin, count, last, size = parse(value) end

local function position()
	return string.format('%s %d', origin, count)
end

-- A full Redis is made to replace a fence, though not to add one, by deleting a key
-- that the caller writes next. From then on, it refuses nothing.
local forced = false
local function store(version, spare)
	local text = table.concat({token, version, position(), last, size}, ' ')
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

-- For a user who may not run the ledger's commands, these two functions do nothing.
local function dataLost()
	local actual = redis.pcall('SCARD', ledger)
	if not failed(actual) and actual < size then return true end
	for i = 5, #KEYS do
		if redis.pcall('PTTL', KEYS[i]) == -2 and redis.pcall('SISMEMBER', ledger, origin .. KEYS[i]) == 1 then return true end
	end
	return false
end

local function updateLedger()
	for i = 5, #KEYS do
		local ttl = redis.pcall('PTTL', KEYS[i])
		if failed(ttl) then return end
		if ttl == -1 then
			if redis.pcall('SADD', ledger, origin .. KEYS[i]) == 1 then size = size + 1 end
		elseif redis.pcall('SREM', ledger, origin .. KEYS[i]) == 1 then
			size = size - 1
		end
	end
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

-- Nothing is read where nothing could be written: a replica has an old fence, and
-- old data. Since the fence is there this SET changes nothing. It is also one that a
-- full Redis refuses, or Redis would let all later writes of the script pass.
if value then
	local written = redis.pcall('SET', fence, value, 'NX')
	if failed(written) and string.find(written.err, 'READONLY') then return {'error', written.err} end
end

if seen ~= '' then
	local seenOrigin, seenCount = string.match(seen, '^(%x+) (%d+)$')
	if origin ~= seenOrigin or count < tonumber(seenCount) then return {'lost'} end
end

if stands ~= token then
	if known ~= '' or seen ~= '' then return {'lost'} end
	if may == 'ask' then return {'ask'} end
	origin, count, size = fresh, 0, 0
	local err = stand(fresh)
	if err then return {'error', err} end
	version = fresh
	redis.pcall('UNLINK', ledger)
	if writes and forced then return {'moved', version} end
else
	if size > 0 and dataLost() then return {'lost'} end
	if known == version and (op == 'barrier' or redis.pcall('GET', open) ~= version) then
		local err = stand(fresh)
		if err then return {'error', err} end
		version = fresh
	end
	if writes and known ~= version then return {'moved', version} end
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

--USER--

local result
if op == 'get' then
	result = redis.pcall('GET', KEYS[5])
elseif op == 'set' then
	result = expiring(KEYS[5], ARGV[9], ARGV[10])
elseif op == 'delete' then
	result = redis.pcall('DEL', KEYS[5])
elseif op == 'cas' then
	result = cas(KEYS[5], unpack(ARGV, 9, 13))
elseif op == 'run' then
	local fine
	fine, result = pcall(user, {unpack(KEYS, 5)}, {unpack(ARGV, 9)})
	if not fine then result = {err = failed(result) or tostring(result)} end
end
local noted
if writes then
	-- This comes last, so that a full Redis decides by the operation's own command. It can
	-- only fail if that has written nothing.
	updateLedger()
	count, last = count + 1, fresh
	if store(version, writer) then count = count - 1 end
	local kept = short(result)
	local note = cmsgpack.pack(tonumber(number), position(), kept, kept and result)
	noted = not failed(redis.pcall('SET', writer, note, 'PX', retention))
end
if failed(result) then return {'error', result.err, noted and 'noted' or ''} end
return {'ok', version, position(), result}
`

// parseFence begins every script. Its function returns the parts of a fence's value, or nil.
const parseFence = `
local function parse(value)
	if string.match(value, '^%d+ %x+$') then value = value .. ' 0 0 0 0' end
	local token, version, origin, count, last, size = string.match(value, '^([1-9]%d*) (%x+) (%x+) (%d+) (%x+) (%d+)$')
	return token, version, origin, count and tonumber(count), last, size and tonumber(size)
end
`

// withUser inserts the user's script, as a function whose parameters have the names of
// the globals.
func withUser(text string) string {
	return strings.Replace(script, "--USER--", "local function user(KEYS, ARGV)\n"+text+"\nend", 1)
}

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
