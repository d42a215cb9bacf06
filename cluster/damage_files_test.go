//go:build long

package cluster_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

const databaseName = "member/snap/db"

// damages returns copies of d in which the named file is damaged, keyed by a description of the damage. It damages
// soundValue, or the middle of a file that lacks it, and also the given number of random nonzero bytes.
func (d directory) damages(name string, random int) map[string]directory {
	all := map[string]directory{"removed": maps.Clone(d)}
	delete(all["removed"], name)
	add := func(how string, data []byte) {
		all[how] = maps.Clone(d)
		all[how][name] = data
	}

	data := d[name]
	var used []int
	for at, b := range data {
		if b != 0 {
			used = append(used, at)
		}
	}
	if len(used) == 0 {
		return all
	}

	flip := func(at, bit int) {
		flipped := bytes.Clone(data)
		flipped[at] ^= 1 << bit
		add(fmt.Sprintf("bit %d of byte %d flipped", bit, at), flipped)
	}
	target := bytes.Index(data, []byte(soundValue))
	if name == "member.json" {
		target = bytes.Index(data, []byte(`"m0"`)) + 2 // so that the name becomes that of another member
	}
	if target < 0 {
		target = used[len(used)/2]
	}

	if name == databaseName { // its unused pages have old copies of the value
		add("value flipped", bytes.ReplaceAll(data, []byte(soundValue), []byte(damagedValue)))
	} else {
		flip(target, 0)
	}
	add(fmt.Sprint("cut at byte ", target), data[:target])

	for i := range random {
		at := used[rand.N(len(used))]
		switch {
		case i == 0:
			add("emptied", nil)
		case i%3 == 0:
			add(fmt.Sprint("cut at byte ", at), data[:at])
		default:
			flip(at, rand.N(8))
		}
	}
	return all
}

// stoppedCluster has the files of a cluster that was stopped. The first member is the one to be damaged. With three members,
// the second has missed the write of soundValue. So the value is lost if the first forgets it and forms a majority with the second.
type stoppedCluster struct {
	configs  []cluster.Config
	dirs     []directory
	revision int64 // of the write
}

func stopAfterWrite(t *testing.T, members int, crash bool) stoppedCluster {
	t.Helper()
	c := clustertest.StartConfig(t, clustertest.Config{
		Members:   members,
		Heartbeat: 50 * time.Millisecond,
		Election:  500 * time.Millisecond,
	})
	if members > 1 {
		c.Stop(1)
	}

	etcd := c.MemberClient(t, 0)
	eventually(t, "the value is written", func() bool {
		_, err := etcd.Put(t.Context(), "k", soundValue)
		return err == nil
	})
	s := stoppedCluster{revision: c.Members[0].Revision()}
	awaitNoted(t, c.Members[0], s.revision)

	if crash {
		c.Kill(0)
	} else {
		c.Stop(0)
	}
	if members > 1 {
		c.Kill(2)
	}

	for i := range members {
		s.configs = append(s.configs, c.Config(i))
		s.dirs = append(s.dirs, readDirectory(t, c.Config(i).DataDir))
	}
	return s
}

var identityCure = regexp.MustCompile(`write (\{.*\}) into its member\.json`)

// wantRightOrRefused starts the first member with damaged files, along with the given number of other members.
// It checks that the member either serves soundValue, or refuses to start and names the remedy.
func (s stoppedCluster) wantRightOrRefused(t *testing.T, damaged directory, others int) {
	var starting sync.WaitGroup
	defer starting.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	for i := 1; i <= others; i++ {
		cfg := s.configs[i]
		cfg.DataDir = s.dirs[i].write(t)
		starting.Go(func() {
			if m, err := cluster.Start(ctx, cfg); err == nil { // it is canceled if the first member is refused
				<-ctx.Done()
				_ = m.Kill()
			}
		})
	}

	cfg := s.configs[0]
	cfg.DataDir = damaged.write(t)
	m, err := cluster.Start(ctx, cfg)
	if cure := identityCure.FindStringSubmatch(fmt.Sprint(err)); cure != nil {
		t.Log(err)
		require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "member.json"), []byte(cure[1]), 0o600))
		m, err = cluster.Start(ctx, cfg)
		require.NoError(t, err)
	}

	if err != nil {
		t.Log(err)
		cure := "member replace"
		if len(s.configs) == 1 {
			cure = "restore a snapshot"
		}
		if !strings.Contains(err.Error(), cure) {
			t.Errorf("got %v, want an error that says %q", err, cure)
		}
		return
	}

	defer func() { require.NoError(t, m.Kill()) }()
	etcd := newEtcd(t, m)
	defer etcd.Close()
	wantSoundValue(t, etcd, s.revision)
}

// Whichever file is changed, truncated or removed, the member serves the right data, or refuses to start and names the remedy.
func TestEveryFileDamaged(t *testing.T) {
	t.Parallel()
	t.Run("one stopped", damageTrial{members: 1, files: `^member(\.json|/snap/db|/wal/.*\.wal)$`}.run)
	t.Run("three crashed", damageTrial{members: 3, crash: true, files: `\.wal$`}.run)
}

// damageTrial stops a cluster, and restarts one member with each kind of damage to each of its files.
type damageTrial struct {
	members int
	crash   bool
	files   string // matches the files to damage; empty: all
	random  int    // the number of additional damages at random places
}

func (d damageTrial) run(t *testing.T) {
	t.Parallel()
	files := regexp.MustCompile(d.files)
	s := stopAfterWrite(t, d.members, d.crash)

	for _, name := range slices.Sorted(maps.Keys(s.dirs[0])) {
		if !files.MatchString(name) {
			continue
		}
		for how, damaged := range s.dirs[0].damages(name, d.random) {
			others := d.members / 2
			if d.crash && name == databaseName && strings.HasSuffix(how, "flipped") {
				// Only a majority can tell, and it compares only keys and values.
				if d.members == 1 || how != "value flipped" {
					continue
				}
				others = 2
			}
			t.Run(name+" "+how, func(t *testing.T) { s.wantRightOrRefused(t, damaged, others) })
		}
	}
}

// A member that has joined, and whose join.json is damaged or gone, starts without --join, as its error says.
func TestJoinRecordDamaged(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	put(t, c.Client(t), "k", soundValue)
	cfg := joinerConfig(t, "new")
	closeMember(t, mustJoin(t, c, cfg))

	path := filepath.Join(cfg.DataDir, "join.json")
	for _, damage := range []func() error{func() error { return os.Truncate(path, 5) }, func() error { return os.Remove(path) }} {
		require.NoError(t, damage())
		if _, err := cluster.Join(t.Context(), cfg, via(c)); !strings.Contains(fmt.Sprint(err), "start it without --join") {
			t.Fatalf("got %v, want an error that names the cure", err)
		}
	}

	wantSoundValue(t, newEtcd(t, startMember(t, cfg)), 0)
}
