//go:build long

package docs

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/internal/test/texts"
	"github.com/fencelock/fencelock/test/internal/program"
)

// These tests run the script of docs/guides/redis.md. TestRedisGuide in test/integration/clients runs the page's other blocks.

func TestRedisScriptFences(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := newRedisScript(t, servers.StartRedis(t, "--appendonly", "no").DSN("0"))
	const fence, key = "fence:{balance:42}", "balance:42"
	require.NoError(t, s.rdb.Set(ctx, key, 100, 0).Err())

	// A read raises the fence. Neighboring tokens differ, even if they have other lengths or exceed 2^53.
	for _, older := range []int64{9, 1798444943518053, 1 << 53, 1<<63 - 3} {
		s.wantReply("100", key, older+1, "GET")
		s.wantError("^STALE .*may have been applied", key, older, "SET", 0)
		s.wantError(`^STALE the fence is at \d+: take the lock again, and reread`, key, older, "GET")
		s.wantValue(fence, fmt.Sprint(older+1))
	}

	// The page's repair lowers the fence, and only a token can raise it again.
	require.NoError(t, s.rdb.Set(ctx, fence, 33, 0).Err())
	for _, malformed := range []string{"", "0", "034", "-34", "None", "undefined", "1.7984449435181e+15", "accounts/42#34"} {
		s.wantError("^ERR pass the token", key, malformed, "SET", 0)
	}

	// A call that Redis itself rejects raises the fence.
	s.wantError("^WRONGTYPE", key, 34, "HGETALL")
	s.wantError("Wrong number of args", key, 35, "SET")
	s.wantValue(fence, "35")

	s.wantReply("OK", key, 36, "SET", "newer", "EX", 3600)

	// The fence outlasts the data.
	s.wantReply("1", key, 36, "DEL")
	s.wantError("^STALE", key, 35, "SET", 0)
	if got := s.rdb.TTL(ctx, fence).Val(); got != -1 {
		t.Errorf("got a fence with the TTL %v, want none", got)
	}

	// A lost fence admits a stale holder.
	require.NoError(t, s.rdb.Del(ctx, fence).Err())
	s.wantReply("OK", key, 35, "SET", 0)
}

// Every command that the script accepts leaves the same data when it is redone, although it may answer differently.
func TestRedisScriptRepeatsSafely(t *testing.T) {
	t.Parallel()
	s := newRedisScript(t, servers.StartRedis(t, "--appendonly", "no").DSN("0"))
	later := time.Now().Add(time.Hour)

	for _, step := range []struct {
		command       []any
		first, second string
		writes        bool
	}{
		{[]any{"SET", "NX"}, "OK", "OK", true}, // values that look like options
		{[]any{"set", "GET", "xx", "Ex", 3600}, "OK", "OK", true},
		{[]any{"SET", 1, "PX", 3600_000}, "OK", "OK", true},
		{[]any{"SET", 2, "EXAT", later.Unix()}, "OK", "OK", true},
		{[]any{"SET", 3, "PXAT", later.UnixMilli()}, "OK", "OK", true},
		{[]any{"SET", 4, "KEEPTTL"}, "OK", "OK", true},
		{[]any{"Get"}, "4", "4", false},
		{[]any{"EXISTS"}, "1", "1", false},
		{[]any{"DEL"}, "1", "0", true},
		{[]any{"HSET", "balance", 110, "NX", 1, "GET", 2}, "3", "0", true},
		{[]any{"HGET", "balance"}, "110", "110", false},
		{[]any{"HMGET", "NX", "GET"}, "[1 2]", "[1 2]", false},
		{[]any{"TTL"}, "-1", "-1", false},
		{[]any{"HDEL", "NX", "GET"}, "2", "0", true},
		{[]any{"EXPIRE", 3600}, "1", "1", true},
		{[]any{"HGETALL"}, "[balance 110]", "[balance 110]", false},
	} {
		s.wantReply(step.first, "k", 34, step.command...)
		once := s.rdb.Dump(t.Context(), "k").Val()
		s.wantReply(step.second, "k", 34, step.command...)
		if twice := s.rdb.Dump(t.Context(), "k").Val(); twice != once {
			t.Errorf("%v: got %q after the second attempt, want %q", step.command, twice, once)
		}

		stale := "^STALE the fence is at 34: "
		if step.writes {
			stale = "^STALE .*may have been applied"
		}
		s.wantError(stale, "k", 33, step.command...)
	}
}

func TestRedisScriptRefuses(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := newRedisScript(t, servers.StartRedis(t, "--appendonly", "no").DSN("0"))
	s.wantReply("OK", "k", 33, "SET", 100)

	// Of all the commands that Redis has, only these pass.
	accepted := strings.Fields("get exists ttl hget hmget hgetall set del expire hset hdel")
	for _, command := range append(require.Must(s.rdb.CommandList(ctx, nil).Result())(t), "", "SET ") {
		if !slices.Contains(accepted, command) {
			s.wantError("^ERR .*read, compute, and SET", "k", 34, command, 10)
		}
	}

	for _, options := range [][]any{{"NX"}, {"nx"}, {"GET"}, {"XX", "get"}, {"EX", 60, "NX"}, {"EX", "NX"}, {"IFEQ", 100}} {
		s.wantError("^ERR .*read, compute, and SET", "k", 34, append([]any{"SET", 0}, options...)...)
	}

	for _, command := range [][]any{{"DEL", "other"}, {"del", "other"}, {"EXISTS", "other"}, {"GET", "other"}, {"EXPIRE", 60, "NX"}} {
		s.wantError("^ERR .*pass one key", "k", 34, command...)
	}

	const fence, order = "fence:{k}", "fence:order:fence:{k}"
	for refusal, all := range map[string][][]string{
		"pass one key": {{fence, order, "k", "other"}},
		"are not the fence": {
			{"k", order, fence},
			{order, fence, "k"},
			{fence, "other", "k"},
			{"fence:{other}", "fence:order:fence:{other}", "k"},
			{"app:" + fence, "app:" + order, "app:k"}, // from a client with a prefix
		},
		"does not match the script": {{fence, "k"}, {"k"}, {}},
	} {
		for _, keys := range all {
			if err := s.rdb.Eval(ctx, s.text, keys, 34, 0, "DEL").Err(); !strings.Contains(fmt.Sprint(err), refusal) {
				t.Errorf("DEL with the keys %q: got %v, want %q", keys, err, refusal)
			}
		}
	}
	for _, key := range []string{fence, order, "fence:tagged:{k}"} {
		s.wantError("^ERR .*reserved for fences", key, 34, "DEL")
	}
	for _, number := range []string{"", "-1", "last", "DEL"} {
		if _, _, err := s.send("k", 34, number, "DEL"); !strings.Contains(fmt.Sprint(err), "does not match the script") {
			t.Errorf("DEL with the number %q: got %v, want a refusal", number, err)
		}
	}

	s.wantValue("k", "100")
	s.wantValue("fence:{k}", "33")
	if got := s.rdb.Keys(ctx, "*").Val(); len(got) != 3 {
		t.Errorf("got the keys %q, want only k and the two of its fence", got)
	}
}

// Each key has a fence of its own. A Redis Cluster serves every key but those that docs/reference/limits.md names.
func TestRedisScriptKeys(t *testing.T) {
	t.Parallel()
	node := newRedisScript(t, servers.StartRedis(t, "--appendonly", "no").DSN("0"))
	cluster := newRedisScript(t, servers.StartRedisCluster(t).DSN("0"))
	hashTag := regexp.MustCompile(`^[^{]*\{[^}]+\}`)

	// The tokens fall, so a key that shared its fence with an earlier one would get STALE.
	keys := slices.Compact(slices.Sorted(slices.Values(append(texts.All(4, "a", "{", "}", "tagged:"), ""))))
	for i, key := range keys {
		token := len(keys) - i
		node.wantReply("OK", key, token, "SET", 1)

		if key == "" || strings.Contains(key, "}") && !hashTag.MatchString(key) {
			cluster.wantError("^CROSSSLOT", key, token, "SET", 1)
		} else {
			cluster.wantReply("OK", key, token, "SET", 1)
		}
	}
}

func TestRedisScriptInAFullRedis(t *testing.T) {
	t.Parallel()
	s := newRedisScript(t, servers.StartRedis(t, "--maxmemory", "1").DSN("0"))
	s.wantError("^OOM", "k", 35, "GET")
	s.wantError("^OOM", "k", 35, "DEL")
}

func TestRedisScriptRefusesEviction(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	server := servers.StartRedis(t, "--appendonly", "no", "--maxmemory-policy", "allkeys-lru")
	admin := newRedisScript(t, server.DSN("0"))
	admin.wantReply("OK", "k", 33, "SET", "there is no limit")
	require.NoError(t, admin.rdb.ConfigSet(ctx, "maxmemory", "100mb").Err())
	admin.wantError("^ERR .*use noeviction", "k", 34, "GET")

	// This user has only the rights that the page lists.
	require.NoError(t, admin.rdb.ConfigSet(ctx, "maxmemory-policy", "noeviction").Err())
	require.NoError(t, admin.rdb.Do(ctx, "ACL", "SETUSER", "app", "on", ">app", "~k", "~fence:*",
		"+eval", "+get", "+set", "+del", "+hmget", "+hset", "+hdel", "+hincrby").Err())
	app := newRedisScript(t, "redis://app:app@"+server.Addr())
	app.wantError(`^ERR .*\+info`, "k", 34, "SET", "unknown")
	admin.wantValue("fence:{k}", "33")

	vouching := app
	vouching.text = strings.Replace(app.text, "assumeNoEviction = false", "assumeNoEviction = true", 1)
	vouching.wantReply("OK", "k", 34, "SET", "vouched for")

	require.NoError(t, admin.rdb.Do(ctx, "ACL", "SETUSER", "app", "+info").Err())
	app.wantReply("OK", "k", 35, "SET", "allowed")
	require.NoError(t, admin.rdb.ConfigSet(ctx, "maxmemory-policy", "allkeys-random").Err())
	vouching.wantError("^ERR .*use noeviction", "k", 36, "GET")
}

// Whatever became of a write's call, no copy of either of its requests undoes the holder's next write.
func TestRedisScriptOrdersAHoldersWrites(t *testing.T) {
	t.Parallel()
	s := newRedisScript(t, servers.StartRedis(t, "--appendonly", "no").DSN("0"))

	for _, write := range [][]any{{"HSET", "balance", 110}, {"HDEL", "balance"}, {"DEL"}, {"EXPIRE", 0}, {"SET", 110}} {
		for _, applied := range []bool{true, false} {
			key := fmt.Sprint(write, applied)
			s.wantReply("1", key, 33, "HSET", "balance", 100)
			number := s.draw(key, 33, write...)
			if applied {
				_, first, err := s.send(key, 33, number, write...)
				require.NoError(t, err)
				if _, second, err := s.send(key, 33, number, write...); second != first || err != nil {
					t.Errorf("%v, resent: got %v (error: %v), want %v again", write, second, err, first)
				}
			}

			require.NoError(t, s.run(key, 33, "DEL").Err())
			s.wantReply("1", key, 33, "HSET", "balance", 120)
			s.wantReply("120", key, 33, "HGET", "balance") // a read leaves the order as it is

			s.draw(key, 33, write...)
			next, _, err := s.send(key, 33, number, write...)
			if late := strings.HasPrefix(fmt.Sprint(err), "LATE"); late != applied || (next > 0) == applied {
				t.Errorf("%v, late: got the number %d and %v, want LATE if it was applied (%t), or else a number", write, next, err, applied)
			}
			if _, _, err := s.send(key, 33, number, write...); !strings.Contains(fmt.Sprint(err), "may have been applied") {
				t.Errorf("%v, later still: got %v, want LATE", write, err)
			}
			s.wantReply("120", key, 33, "HGET", "balance")

			// The next holder's numbers begin again, and the unused ones are gone.
			s.wantReply("120", key, 34, "HGET", "balance")
			if got := s.rdb.Exists(t.Context(), "fence:order:fence:{"+key+"}").Val(); got != 0 {
				t.Errorf("%v: the last holder's numbers are still there", write)
			}
		}
	}
}

// Each write of many callers with one token is applied, and leaves no number behind.
func TestRedisScriptSharesAToken(t *testing.T) {
	t.Parallel()
	s := newRedisScript(t, servers.StartRedisCluster(t).DSN("0"))
	const callers, each = 16, 20

	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for i := range each {
				if added, err := s.run("k", 33, "HSET", fmt.Sprint(caller, "/", i), 1).Int(); added != 1 || err != nil {
					t.Errorf("got %d (error: %v), want one new field", added, err)
				}
			}
		})
	}
	running.Wait()

	if got := s.rdb.HLen(t.Context(), "k").Val(); got != callers*each {
		t.Errorf("got %d fields, want %d", got, callers*each)
	}
	if got := s.rdb.HKeys(t.Context(), "fence:order:fence:{k}").Val(); len(got) != 3 {
		t.Errorf("got the fields %q, want no unused number", got)
	}
}

func TestRedisScriptGivesUpOnAnOvertakenWrite(t *testing.T) {
	t.Parallel()
	s := newRedisScript(t, servers.StartRedis(t, "--appendonly", "no").DSN("0"))

	var err error
	number, attempts := s.draw("k", 33, "SET", "slow"), 0
	for ; number != 0 && attempts < 2000; attempts++ {
		s.wantReply("OK", "k", 33, "SET", "fast")
		number, _, err = s.send("k", 33, number, "SET", "slow")
	}
	if attempts != 1000 || !strings.Contains(fmt.Sprint(err), "was not applied") {
		t.Errorf("got %v after %d attempts, want a refusal after 1000", err, attempts)
	}
	s.wantValue("k", "fast")
}

// A deposit is applied, its reply is lost, and a newer holder reads the account before the client resends it.
func TestRedisScriptCallsAnAppliedWriteStale(t *testing.T) {
	t.Parallel()
	server := servers.StartRedis(t, "--appendonly", "no")
	proxy := netfault.New(t, server.Addr())
	older, newer := newRedisScript(t, "redis://"+proxy.Addr()), newRedisScript(t, server.DSN("0"))
	const key = "account:42"
	deposit := []any{"HSET", "balance", 10, "deposit:7f3a", 1}
	older.wantReply("[]", key, 33, "HGETALL")
	number := older.draw(key, 33, deposit...)

	proxy.StallReplies()
	deposited := make(chan error, 1)
	go func() {
		_, _, err := older.send(key, 33, number, deposit...)
		deposited <- err
	}()
	require.Eventually(t, program.Timeout, time.Millisecond, "the deposit is applied", func() bool {
		return newer.rdb.Exists(t.Context(), key).Val() == 1
	})
	newer.wantReply("10", key, 34, "HGET", "balance")
	proxy.Disconnect()
	proxy.Pass()

	if err := <-deposited; !strings.Contains(fmt.Sprint(err), "may have been applied") {
		t.Fatalf("the resent deposit: got %v, want STALE with the warning that it may have been applied", err)
	}

	// With the lock again, the depositor finds its ID.
	older.wantReply("[10 1]", key, 35, "HMGET", "balance", "deposit:7f3a")
}

// redisScript is the page's script and a client, which resends commands as go-redis does by default.
type redisScript struct {
	t    *testing.T
	text string
	rdb  *redis.Client
}

func newRedisScript(t *testing.T, url string) redisScript {
	t.Helper()
	options := require.Must(redis.ParseURL(url))(t)
	options.ReadTimeout = program.Timeout
	rdb := redis.NewClient(options)
	t.Cleanup(func() { _ = rdb.Close() })
	return redisScript{t, docpage.Read(t, "../../docs/guides/redis.md").Code(t, "The script", "lua"), rdb}
}

// send runs the script once. It returns the number to call it with next, or 0 and the command's reply.
func (s redisScript) send(key string, token, number any, command ...any) (next int64, reply any, _ error) {
	fence := "fence:{" + key + "}"
	if strings.Contains(key, "}") {
		fence = "fence:tagged:" + key
	}

	keys := []string{fence, "fence:order:" + fence, key}
	answer, err := s.rdb.Eval(s.t.Context(), s.text, keys, append([]any{token, number}, command...)...).Slice()
	if err != nil {
		return 0, nil, err
	}
	return answer[0].(int64), answer[1], nil
}

// draw sends the first request of a write, and returns its number.
func (s redisScript) draw(key string, token any, command ...any) int64 {
	s.t.Helper()
	number, reply, err := s.send(key, token, 0, command...)
	if number == 0 {
		s.t.Fatalf("%v on %q: got %v (error: %v), want a number", command, key, reply, err)
	}
	return number
}

// run does what the page's helpers do.
func (s redisScript) run(key string, token any, command ...any) *redis.Cmd {
	next, reply, err := s.send(key, token, 0, command...)
	for next != 0 {
		next, reply, err = s.send(key, token, next, command...)
	}
	return redis.NewCmdResult(reply, err)
}

func (s redisScript) wantReply(want, key string, token any, command ...any) {
	s.t.Helper()
	if got, err := s.run(key, token, command...).Result(); err != nil || fmt.Sprint(got) != want {
		s.t.Fatalf("%v on %q with the token %v: got %v (error: %v), want %s", command, key, token, got, err, want)
	}
}

func (s redisScript) wantError(pattern, key string, token any, command ...any) {
	s.t.Helper()
	if got, err := s.run(key, token, command...).Result(); err == nil || !regexp.MustCompile(pattern).MatchString(err.Error()) {
		s.t.Fatalf("%v on %q with the token %v: got %v (error: %v), want an error like %q", command, key, token, got, err, pattern)
	}
}

// wantValue reads a key without the script.
func (s redisScript) wantValue(key, want string) {
	s.t.Helper()
	if got, err := s.rdb.Get(s.t.Context(), key).Result(); got != want {
		s.t.Fatalf("%s: got %q (error: %v), want %q", key, got, err, want)
	}
}
