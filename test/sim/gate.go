package main

import "slices"

// gate returns the fixed seeds that must keep all promises, and reach all marks.
//
// Any change to the source gives a seed another history, so none is here for what it happens to do today. Instead, most
// have the faults and the workloads that lead to some rare marks, so densely that nearly any seed would reach them.
// Those come first, because they find most bugs, and the sooner the less a mutant costs. Then come seeds
// that choose everything themselves, some of them with the product's own constants.
func gate() []trial {
	aims := []struct{ faults, workloads, ttl string }{
		{"break|revocation|lost answers", "counter,set,job", "3s"},
		{"refused writes|held writes|duplicates", "accounts,counter,set", "3s"},
		{"^pause$|cut off|break", "counter,partitions,job", "2s"},
		{"full store|break|lost answers", "bank,set,permits", "5s"},
		{"deleted seals|compaction|revocation|lost answers|refused writes", "accounts,list", "3s"},
		{"foreign claim|revocation|duplicates", "counter,set,job", "5s"},
		{"held writes|lost answers|break|^pause$", "set,set", "2s"},
		{"delay", "accounts,counter,permits", "5s"},
		{"kill|restart|cut from|break", "office,partitions,job", "5s"},
		{"break", "job,job", "3s"},
	}
	var all []trial
	for _, locks := range []string{"taken", "free"} {
		for _, aim := range aims {
			flags := []string{"-for=30s", "-knobs=all", "-dense=" + locks, "-faults=" + aim.faults, "-workload=" + aim.workloads, "-ttl=" + aim.ttl}
			all = append(all, trial{uint64(len(all) + 1), flags})
		}
	}
	return slices.Concat(all, trials(21, 8, "-for=40s"), formerLeader())
}

// formerLeader returns the seeds of the gate in which a leader wakes from a pause, and has a successor.
func formerLeader() []trial {
	return slices.Concat(
		trials(101, 3, "-for=1m", "-dense=taken", "-faults=^pause$", "-ttl=3s", "-workload=office"),
		trials(201, 3, "-for=2m", "-dense=taken", "-faults=with a pause", "-ttl=10s", "-workload=office"),
	)
}
