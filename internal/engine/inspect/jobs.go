package inspect

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

const (
	maxReads     = 128     // etcd's default limit on the operations of a transaction
	maxJobsBytes = 4 << 20 // the limit on the response to one batch; a run takes about 400 bytes
)

// Job is the last run of a scheduled job. If its record has been deleted, only Name is set.
type Job struct {
	Name    string
	LastRun *keys.Run
	// InvalidRun means that LastRun is nil because its record holds something other than a run.
	InvalidRun bool
}

// Jobs yields the named jobs in the given order, with what [Lock] would say about their runs. It reads them in
// batches, so they are not all at one revision. If it fails, it yields an error and stops.
func Jobs(ctx context.Context, c *core.Core, names []string) iter.Seq2[Job, error] {
	return func(yield func(Job, error) bool) {
		for batch := range slices.Chunk(names, maxReads) {
			jobs, err := readJobs(ctx, c, batch)
			if errors.Is(err, rpctypes.ErrRequestTooLarge) || errors.Is(err, rpctypes.ErrTooManyOps) {
				jobs, err = readJobsSingly(ctx, c, batch)
			}
			if err != nil {
				yield(Job{}, fmt.Errorf("list jobs: %w", err))
				return
			}

			for _, job := range jobs {
				if !yield(job, nil) {
					return
				}
			}
		}
	}
}

// readJobs reads up to maxReads jobs.
func readJobs(ctx context.Context, c *core.Core, names []string) ([]Job, error) {
	ctx = outgoing.WithReadLimit(ctx, maxJobsBytes)
	read := func(gets []clientv3.Op) (*clientv3.TxnResponse, error) {
		return core.Call(ctx, c, "read runs", func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return c.Conn.Etcd.Txn(ctx).Then(gets...).Commit()
		})
	}

	var gets []clientv3.Op
	for _, name := range names {
		gets = append(gets, clientv3.OpGet(c.Space.Record(name, keys.RunKey)))
	}
	resp, err := read(gets)
	if err != nil {
		return nil, err
	}

	jobs := make([]Job, len(names))
	var running []*Job
	for i, name := range names {
		jobs[i] = jobOf(name, queue.First(resp, i))
		if run := jobs[i].LastRun; run != nil && run.Outcome == keys.Running {
			running = append(running, &jobs[i])
		}
	}

	// Only the holder shows whether a run is still in progress. Read the record again with it, or a run
	// that has just ended would seem to be interrupted.
	for batch := range slices.Chunk(running, maxReads/2) {
		gets = nil
		for _, job := range batch {
			holder := clientv3.OpGet(c.Space.Queue(job.Name), append(clientv3.WithFirstCreate(), clientv3.WithKeysOnly())...)
			gets = append(gets, clientv3.OpGet(c.Space.Record(job.Name, keys.RunKey)), holder)
		}
		if resp, err = read(gets); err != nil {
			return nil, err
		}

		for i, job := range batch {
			*job = jobOf(job.Name, queue.First(resp, 2*i))
			if job.LastRun != nil {
				*job.LastRun = job.LastRun.SeenWith(fencing.Token(queue.First(resp, 2*i+1).GetCreateRevision()))
			}
		}
	}
	return jobs, nil
}

// readJobsSingly is for batches that do not fit into a request: another tool has stored large
// values, a queue is very long, or a plain etcd allows fewer operations.
func readJobsSingly(ctx context.Context, c *core.Core, names []string) (jobs []Job, _ error) {
	for _, name := range names {
		info, err := Lock(ctx, c, name)
		if err != nil && info.Name == "" { // use the run even if the lock's fence is invalid
			return nil, err
		}
		jobs = append(jobs, Job{Name: name, LastRun: info.LastRun, InvalidRun: info.InvalidRun})
	}
	return jobs, nil
}

// jobOf decodes a job's record, which is nil if there is none.
func jobOf(name string, record *mvccpb.KeyValue) Job {
	run, err := keys.ParseRun(record.GetValue())
	if err != nil {
		return Job{Name: name, InvalidRun: record != nil}
	}
	return Job{Name: name, LastRun: &run}
}

// JobNames returns the names that begin with prefix and have a record of a job's last run. It scans all record keys under prefix.
func JobNames(ctx context.Context, c *core.Core, prefix string) ([]string, error) {
	names, _, err := ScanJobNames(ctx, c, []string{prefix}, "")
	return names, err
}

// ScanJobNames is like [JobNames], but starts at the key from. The prefixes must be sorted, and
// must not overlap. It returns the key at which to continue, or "" at the end. If it fails, the results say how far it got.
func ScanJobNames(ctx context.Context, c *core.Core, prefixes []string, from string) (names []string, next string, _ error) {
	r := scan.Scanner{From: from, KeysOnly: true}
	for _, prefix := range prefixes {
		if err := fencing.CheckPrefix(prefix); err != nil {
			return nil, from, err
		}
		r.Within = append(r.Within, c.Space.RecordRanges(prefix)...)
	}

	next = from
	for found, err := range r.Keys(ctx, pages(c)) {
		if err != nil {
			return names, next, fmt.Errorf("list jobs: %w", err)
		}

		if name, ok := c.Space.JobOf(string(found.Key)); ok {
			names = append(names, name)
		}
		next = string(found.Key) + "\x00"
	}
	return names, "", nil
}
