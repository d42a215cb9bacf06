package admin

import (
	"maps"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/internal/input"
)

// diskMargin is how many bytes a member's disk should have free, besides room for a second copy of the database. It is twice
// what the member reserves for its log. The history shrinks to keep that reserve, so a lower margin would hide a full disk
// until the history is gone. The alert FencelockDiskFilling has the same rule.
const diskMargin = 512 << 20

// DiskWanted returns how many bytes should be free on the member's disk.
func (s State) DiskWanted() int64 { return s.DBSize + diskMargin }

// DiskLow reports whether the member's disk is known to have less free space than [State.DiskWanted].
func (s State) DiskLow() bool { return s.DiskFree != nil && *s.DiskFree < s.DiskWanted() }

// DifferentQuotas says which members have which quota, starting with the lowest, as in "2GiB on c; 4GiB on a, b". It
// returns "" if all members that report a quota have the same.
func DifferentQuotas(members []State) string {
	names := map[int64][]string{}
	for _, m := range members {
		if m.Quota > 0 {
			names[m.Quota] = append(names[m.Quota], m.String())
		}
	}
	if len(names) < 2 {
		return ""
	}

	var groups []string
	for _, quota := range slices.Sorted(maps.Keys(names)) {
		slices.Sort(names[quota])
		groups = append(groups, input.SizeText(quota)+" on "+strings.Join(names[quota], ", "))
	}
	return strings.Join(groups, "; ")
}
