//go:build release

package main

import (
	"regexp"
	"testing"
)

// TestTransfers checks that every way is measured and passes its audit, and what an uncontended transfer sends.
func TestTransfers(t *testing.T) {
	needPeers(t)
	report := wantOutput(t, 0, "This took", small("^transfers", "-ttl", "15s")...)

	const gain = `[\d.]+ \([\d.]+ to [\d.]+\)`
	const figures = ` \| [\d,]+/s \| ` + gain + ` \| [1-9][\d,]* µs \| ` + gain + ` (\| [1-9][\d,]* µs ){2}\| 0 \|`
	peers := map[string][]string{"Go": nil, "Java": {"Curator"}, "JavaScript": {"etcd3"}, "Python": {"kazoo", "python-etcd3"}}

	var lines []string
	for language, libraries := range peers {
		for _, way := range append(libraries, "update") {
			for _, row := range []string{"one caller", "64 callers", "8 clients on one record"} {
				lines = append(lines, language+", "+row+` \| `+way+figures)
			}
		}
		lines = append(lines,
			language+`, 64 callers \| update with an ID`+figures,
			language+`, counted \| locks \| [4-7]\.\d\d \| [3-5]\.\d\d \|`,
			language+`, counted \| update \| 2\.[01]\d \| 1\.[01]\d \|`,
			language+`, counted \| update with an ID \| [23]\.[01]\d \| 1\.[01]\d \|`,
		)
	}

	for _, line := range lines {
		if !regexp.MustCompile(line).MatchString(report) {
			t.Errorf("got no line that matches %q in\n%s", line, report)
		}
	}
}

func TestAuditOfTransfers(t *testing.T) {
	counts := sample{pairs: 10, failures: 1}
	for _, c := range []struct {
		name              string
		debited, credited int64
		oneRecord, valid  bool
	}{
		{name: "exact", debited: -10, credited: 10, valid: true},
		{name: "a failed call was applied", debited: -11, credited: 11, valid: true},
		{name: "one record", credited: 10, oneRecord: true, valid: true},
		{name: "half a transfer", debited: -11, credited: 10},
		{name: "a lost update", credited: 9, oneRecord: true},
		{name: "paid twice", debited: -12, credited: 12},
	} {
		if err := auditTransfers(counts, c.debited, c.credited, c.oneRecord); (err == nil) != c.valid {
			t.Errorf("%s: got %v, want valid = %v", c.name, err, c.valid)
		}
	}
}
