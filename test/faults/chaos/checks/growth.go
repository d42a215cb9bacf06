package checks

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

const (
	// warmUp is how long a member's memory may rise while its history and the console's
	// hour of samples fill up.
	warmUp = time.Hour
	// minWindow is the shortest period after warmUp that separates growth from noise.
	minWindow = 45 * time.Minute
)

// Level is the average of one figure over a part of a run.
type Level struct {
	Name  string
	Value float64
	limit float64 // a later average above it is growth; the difference allows for noise
}

// Levels returns the averages over the period that the samples cover.
func Levels(ops []history.Op, samples []history.Sample) []Level {
	const mb = 1 << 20
	var member, client history.Usage
	for _, s := range samples {
		member, client = member.Add(s.Member), client.Add(s.Client)
	}

	from, to := samples[0].At, samples[len(samples)-1].At
	acknowledged := 0
	var writes []time.Duration
	for i := range ops {
		if o := &ops[i]; o.Outcome == history.OK && o.Call >= from && o.Call < to {
			acknowledged++
			if o.Write() && history.Target(o.Lock) == "kv" {
				writes = append(writes, o.Return.Sub(o.Call))
			}
		}
	}
	slices.Sort(writes)
	median, slow := percentile(writes, 50), percentile(writes, 99)

	mean := func(name string, sum int, unit, noise float64) Level {
		value := float64(sum) / float64(len(samples)) / unit
		return Level{name, value, value + noise}
	}
	return []Level{
		{"operations per second", float64(acknowledged) / max(to.Sub(from).Seconds(), 1), math.Inf(1)},
		{"write in kv, median (ms)", median, 1.5 * median},
		{"write in kv, 99th percentile (ms)", slow, math.Inf(1)}, // mostly due to faults, and to the machine's other work
		mean("member's own memory (MB)", member.Memory, mb, 1),
		mean("member's live heap, with its ballast (MB)", member.Heap, mb, 1),
		mean("member's mapped files (MB)", member.Mapped, mb, math.Inf(1)),
		mean("member's open files", member.Files, 1, 2),
		mean("member's goroutines", member.Goroutines, 1, 5),
		mean("client's own memory (MB)", client.Memory, mb, 1),
		mean("client's open files", client.Files, 1, 2),
	}
}

// percentile returns a percentile of sorted times in milliseconds, or 0 if there are none.
func percentile(times []time.Duration, percent int) float64 {
	if len(times) == 0 {
		return 0
	}
	return times[len(times)*percent/100].Seconds() * 1000
}

// warm returns the samples that were taken after warmUp, if they cover enough time. A run
// that keeps restarting processes has none.
func (r *run) warm() []history.Sample {
	warm := slices.DeleteFunc(slices.Clone(r.Samples), func(s history.Sample) bool { return s.Uptime < warmUp })
	if len(warm) < 3 || warm[len(warm)-1].Uptime < warmUp+minWindow {
		return nil
	}
	return warm
}

func anyWarm(r *run) bool { return r.warm() != nil }

// checkGrowth compares the last third of the warm samples with the first.
func checkGrowth(r *run, result *Result) {
	warm := r.warm()
	if warm == nil {
		return
	}

	third := len(warm) / 3
	late := Levels(r.Ops, warm[len(warm)-third:])
	for i, early := range Levels(r.Ops, warm[:third]) {
		if math.IsInf(early.limit, 1) {
			continue
		}
		result.Counted++
		if late[i].Value > early.limit {
			result.violate(0, "", "%s rose from %.1f to %.1f, want at most %.1f", early.Name, early.Value, late[i].Value, early.limit)
		}
	}

	result.Note = fmt.Sprintf("over the last %.0f minutes", warm[len(warm)-1].At.Sub(warm[0].At).Minutes())
}
