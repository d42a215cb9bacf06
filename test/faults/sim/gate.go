package main

import "slices"

// gate returns the fixed seeds that must keep all promises, and reach all marks. The seeds that find the most bugs come
// first, so that a few seeds are usually enough to kill a mutant.
//
// Any change to the source gives a seed another history, so no seed is here for what it happens to do today. If few seeds
// reach a mark, add an entry to the aims in general, instead of looking for a lucky seed.
func gate() []trial { return slices.Concat(general(), formerLeader(), fiveMembers(), mixedTimings()) }

// general returns seeds whose faults and workloads aim at some rare marks, and then seeds that choose everything
// themselves. Only some of the latter run with the product's own constants.
func general() (all []trial) {
	aims := []struct{ faults, workloads, ttl string }{
		{"break|revocation|lost answers", "counter,set,job", "3s"},
		{"compaction", "accounts,counter,permits", "2s"}, // a compaction excuses nothing, so every delay counts
		{"refused writes|held writes|duplicates", "accounts,counter,set", "3s"},
		{"^pause$|cut off|break", "counter,partitions,job", "2s"},
		{"full store|break|lost answers", "bank,set,permits", "5s"},
		{"deleted seals|compaction|revocation|lost answers|refused writes", "accounts,list", "3s"},
		{"foreign claim|revocation", "counter,set,job", "5s"},
		{"held writes|refused writes|lost answers|break|^pause$", "set,set", "2s"},
		{"delay", "accounts,counter,permits", "5s"},
		{"kill|restart|cut from|break", "office,partitions,job", "5s"},
		{"break|foreign claim", "job,job", "3s"},
		{"of a client", "partitions", "5s"},
	}

	for _, locks := range []string{"taken", "free"} {
		for _, aim := range aims {
			flags := []string{"-for=30s", "-knobs=all", "-dense=" + locks}
			flags = append(flags, "-faults="+aim.faults, "-workload="+aim.workloads, "-ttl="+aim.ttl)
			all = append(all, trial{uint64(len(all) + 1), flags})
		}
	}

	all = append(all, trials(51, 1, "-for=40s", "-dense=taken", "-faults=compaction", "-workload=hangs,hangs", "-ttl=3s")...)
	all = append(all, trials(52, 1, "-for=40s", "-dense=taken", "-faults=^pause$|lost answers|break", "-workload=hangs", "-ttl=3s")...)
	all = append(all, trials(53, 1, "-for=30s", "-dense=taken", "-faults=^pause$|cut off", "-workload=accounts,accounts", "-ttl=2s")...)
	all = append(all, trials(54, 2, "-for=30s", "-dense=free", "-faults=duplicates|lost answers", "-workload=accounts", "-ttl=3s")...)

	crowds := []string{"-for=6s", "-dense=taken", "-workload=crowd,readers", "-ttl=3s"}
	all = append(all, trials(61, 1, append(crowds, "-knobs=none", "-faults=revocation|lost answers")...)...)
	all = append(all, trials(62, 1, append(crowds, "-knobs=all", "-faults=revocation|break|cut off|duplicates")...)...)
	backlog := []string{"-for=8s", "-dense=taken", "-workload=crowd", "-ttl=5s", "-knobs=none", "-faults=held writes|^pause$"}
	all = append(all, trials(63, 2, backlog...)...)
	return append(onDefaultCluster(all), trials(101, 8, "-for=40s")...)
}

// formerLeader returns four groups of seeds in which a leader has been replaced, and does not know it.
//
// If the former leader can revoke leases, nearly all seeds of the first group fail. If it can renew leases, about a third of
// the second group fails, and most of the third group. In the last two groups, the followers take the leader for dead. The
// fourth group also resets the connections of a leader that then goes on answering.
func formerLeader() []trial {
	return onDefaultCluster(slices.Concat(
		trials(201, 6, "-for=2m", "-dense=taken", "-faults=beyond the TTL", "-ttl=3s", "-workload=office"),
		trials(301, 6, "-for=2m", "-dense=taken", "-faults=partition with a pause", "-ttl=10s", "-workload=office"),
		trials(401, 8, "-for=2m", "-dense=taken", "-faults=dead with a pause", "-ttl=10s", "-workload=office"),
		trials(501, 3, "-for=1m", "-dense=taken", "-faults=dead$|reset", "-ttl=2s", "-workload=office"),
	))
}

// fiveMembers returns seeds in which a former leader is cut off together with a follower. They are short, because
// only the first leader is sure to have a long election timeout, and so to go on leading for several seconds.
func fiveMembers() []trial {
	return trials(601, 6, "-for=6s", "-members=5", "-timings=mixed", "-knobs=none",
		"-dense=taken", "-faults=dead$", "-ttl=3s", "-workload=office,partitions")
}

// mixedTimings returns seeds in which the leadership passes between members that would raise a short TTL differently.
func mixedTimings() []trial {
	return trials(701, 4, "-for=15s", "-members=3", "-timings=mixed",
		"-dense=taken", "-faults=dead$|restart", "-ttl=2s", "-workload=office")
}

// onDefaultCluster gives trials three members with the default timing, which costs least and excuses the fewest delays.
func onDefaultCluster(all []trial) []trial {
	for i, t := range all {
		all[i].flags = slices.Concat(t.flags, []string{"-members=3", "-timings=equal"})
	}
	return all
}
