//go:build long && linux

package supervisor_test

import (
	"strings"
	"testing"
)

func TestWrongUsage(t *testing.T) {
	for line, part := range map[string]string{
		"lock":                               "NAME is missing",
		"lock -- true":                       "NAME is missing",
		"lock x true":                        `lock x -- true`,
		"lock x y":                           "--no-command",
		"lock --no-command x y -- true":      "without a command",
		"lock x --":                          `no command after "--"`,
		"lock --shared x y -- true":          "take one",
		"lock --limit 2 x y -- true":         "take one",
		"lock --shared --limit 2 x -- true":  "mutually exclusive",
		"lock --limit 0 x -- true":           "1 to 10000",
		"lock --limit 10001 x -- true":       "1 to 10000",
		"lock --limit abc x -- true":         "1 to 10000",
		"lock a//b -- true":                  "a segment",
		"lock --ttl 0 x -- true":             "--ttl",
		"lock --ttl -1s x -- true":           "--ttl",
		"lock --ttl 1ms x -- true":           "--ttl",
		"lock --ttl abc x -- true":           "--ttl",
		"lock --grace 6s x -- true":          "a third of the TTL",
		"lock --grace -1s x -- true":         "--grace",
		"lock --wait -1s x -- true":          "--wait",
		"lock -w abc x -- true":              "--wait",
		"lock -n -w 1s x -- true":            "mutually exclusive",
		"lock --wait abc x -- true":          "a number with a unit",
		"lock --ttl 999999h x -- true":       "at most 250000h0m0s",
		"lock --grace abc x -- true":         "a number with a unit",
		"lock --max-silence 9ms x -- true":   "want at least 1s",
		"lock --max-duration 9ms x -- true":  "want at least 1s",
		"lock --max-silence -1s x -- true":   "--max-silence",
		"lock --max-silence 5s x":            "needs a command",
		"lock -E 256 x -- true":              "0 to 255",
		"lock -E -1 x -- true":               "0 to 255",
		"lock -E abc x -- true":              "0 to 255",
		"lock --label a=1 --label a=1 x":     "was already given",
		"lock --label =1 x -- true":          "KEY=VALUE",
		"lock --label color x -- true":       "KEY=VALUE",
		"lock --endpoints 127.0.0.1:1 x y z": `write "--" before the command`,
	} {
		t.Run(line, func(t *testing.T) {
			startProcess(t, "127.0.0.1:1", append([]string{"fencelock"}, strings.Fields(line)...)...).awaitExit(125, part)
		})
	}
}

func TestNotAcquired(t *testing.T) {
	_, other := startMember(t)
	held := other.lock("x")
	for flags, code := range map[string]int{
		"--try": 124, "-n": 124, "--wait 3s": 124, "-w 0": 124,
		"-n -E 0": 0, "-w 3s -E 7": 7, "--try -E 255": 255,
	} {
		t.Run(flags, func(t *testing.T) {
			args := append([]string{"fencelock", "lock", "x"}, strings.Fields(flags)...)
			p := startProcess(t, other.endpoint, append(args, "--", "echo", "ran")...)
			want := `lock "x" is held by tester, token ` + held.Token().String()
			if strings.Contains(flags, "3s") { // after a wait, a slow member may not name the holder once more
				want = "gave up waiting"
			}

			p.awaitExit(code, want)
			if line, err := p.stdout.next(); err == nil {
				t.Errorf("the command ran and printed %q", line)
			}
			if waiters := other.inspect("x").Waiters; len(waiters) > 0 {
				t.Errorf("claims are left: %+v", waiters)
			}
		})
	}
}
