package main

import (
	"github.com/fencelock/fencelock/test/faults/sim/patch"
	"github.com/fencelock/fencelock/test/faults/sim/probe"
)

// marks returns the mechanisms and rare branches that the seeds of the gate have to reach. A mark is a name,
// a file, the beginning of one of its lines, and perhaps a condition; see [patch.Mark].
//
// If a mark is no longer reached, give the seeds a knob, traffic or a fault that leads there. Remove it only
// with its mechanism.
func marks() []patch.Mark {
	var all []patch.Mark
	var file string
	in := func(name string) { file = name }
	atIf := func(name, place, condition string) {
		all = append(all, patch.Mark{Name: name, File: file, Place: place, If: condition})
	}
	at := func(name, place string) { atIf(name, place, "") }

	// Members.
	in("cluster/internal/groupcommit/groupcommit.go")
	at("group commit: an entry has several transactions", "c.entries.Inc()")
	atIf("group commit: requests of one remote session share an entry", "e.txns = append(e.txns, txn)",
		"len(e.txns) > 0 && isRemote(txn) && slices.Equal(e.txns[0].Compare[0].Key, txn.Compare[0].Key)")
	at("group commit: a lock is in the entry already", "if _, taken := e.scopes[scope]; taken {")
	at("group commit: an entry is refused, and split", "case len(e.txns) > 1 && isRefusal(e.err):")
	at("group commit: a caller leaves its entry", "e.left++")
	in("cluster/internal/groupcommit/merge.go")
	at("group commit: an entry is applied flat", "return splitFlat(txns, resp), nil")
	at("group commit: a flat entry fails, and is sent nested", "resp, err = commit(nest(txns))")
	in("cluster/overload.go")
	at("overload: a member refuses new work", "s.refused.Inc()")
	in("cluster/internal/leases/revoke.go")
	at("leases: expired ones are revoked", "r.revoked.Add(")
	atIf("leases: revocations take several batches", "if took := r.revoke(batch)", "len(leases) > 0")
	atIf(droppedRevocation, "case <-ctx.Done():", "r.server.Term() != term")
	in("cluster/internal/leases/grant.go")
	atIf(raisedTTL, "grant.TTL = max(", "grant.TTL < shortest && shortest > 2")
	in("cluster/internal/leases/confirm.go")
	at(refusedRenewal, "return // the renewals keep waiting")
	in("cluster/internal/leases/renew.go")
	at("leases: a follower forwards a renewal", "ttl, err = r.forwarder.forward(")
	in("cluster/internal/leases/stream.go")
	at("leases: a renewal holds up its stream", "s.answer(ctx, id, arrived) // holds up the stream")
	in("cluster/internal/leases/checkpoint.go")
	atIf("leases: a checkpoint lowers a hold's time", "later = append(later,", "l.TTL() <= longTTL")
	at("leases: a renewal raises a checkpoint", "p = c.propose(")
	atIf("leases: a new leader continues a hold's time", "d.ends = fromNow(seconds)", "l.TTL() <= longTTL")
	in("cluster/internal/maintenance/sweep.go")
	at("sweep: a semaphore's limit is garbage", "if _, err := keys.ParseLimit(stored.Value);")
	in("test/faults/sim/storm/observer.go")
	atIf("sweep: a fence is removed", "case parsed.Type == keys.FenceKey:", "deleted")
	in("cluster/internal/etcdinternals/log.go")
	atIf("raft: a member catches up from a snapshot", "if (e.Level == zapcore.InfoLevel",
		`e.Message == "applied snapshot"`)
	in("cluster/internal/node/failover.go")
	at("failover: the leader answers a probe", "if !wait.Sleep(ctx, n.heartbeat())")
	at("failover: a follower campaigns", "_ = r.Campaign(ctx)")
	at("failover: a follower forgets its leader", "_ = r.ForgetLeader(ctx)")
	at(fastElection, "return // a new leader has been elected")
	atIf("failover: a silent leader is taken for dead", "n.leaderDied.Store(", "n.etcdLog.link(leader).up")
	in("cluster/internal/node/silence.go")
	at("silence: the answer to a poll is late", "case <-overdue:")
	atIf("silence: the leader answers after all", "d.silentSince.Store(nil)", "err == nil")
	atIf("silence: a poll fails", "wait.Sleep(ctx, pollRetryDelay)", "ctx.Err() == nil")
	in("test/faults/sim/storm/faults.go")
	at(twoLeaders, `w.note("", "%s and %s both believe`)
	atIf(leaderWithFollower, "minority[second.name] = true", "v.member.latest.IsLeader()")
	in("test/faults/sim/storm/timing.go")
	atIf(changedTiming, "return heartbeat, election", "w.injecting")

	// Requests, and the journal.
	in("internal/engine/conn/hedge.go")
	atIf("hedge: a duplicate is answered first", "slow := silent &&", "silent && a.n > 0")
	at("hedge: the client moves to another member", "c.move(generation, a.n)")
	at("hedge: the oldest duplicate is replaced", "if due && len(open) == maxDuplicates {")
	in("internal/engine/conn/stream.go")
	atIf("stream: a step gets the short answer", "return answer, answer.Err", "answer.Revision > 0")
	atIf("stream: a step puts a claim behind another", "return answer, answer.Err", "req.Step != nil && answer.Txn.GetSucceeded()")
	atIf("stream: a step's compares fail", "return answer, answer.Err", "req.Step != nil && answer.Txn != nil && !answer.Txn.Succeeded")
	atIf("stream: it carries a renewal", "return answer, answer.Err", "answer.Renewal != nil")
	at("stream: a worn one stands in for its successor", "if open == nil && worn.serves(a.generation, connected) {")
	at("stream: a refusal falls back to a call", "if retriedByEtcd(answer.Err) {")
	at("stream: it is retired because a caller gives up", "s.forget(id)")
	atIf("stream: it is retired because it is idle", "if idle {", "!s.retired")
	at("stream: it has no room for a request's bytes", "if s.bytes+w.bytes > maxStreamBytes {")
	atIf("stream: it has as many requests as it may", "s.bytes += w.bytes", "len(s.waiting) == txnstream.MaxUnanswered")
	at("stream: it ends while requests wait", "for id, w := range s.waiting {")
	in("internal/engine/conn/history.go")
	atIf("history: a watch finds it compacted", "return nil, err", "r.CompactRevision != 0")
	in("internal/engine/journal/batch.go")
	at("journal: a batch is full", "b.full = true")
	at("journal: a write waits for one on its lock", "b.locks[lock] = lockState{deferred: true}")
	in("internal/engine/journal/commit.go")
	atIf("journal: writes share a transaction", "name := rand.Text()", "len(batch) > 1")
	at("journal: a flat write is sent again in full", "batch[0][0].notFlat = true")
	at("journal: the seal shows a lost outcome", "j.resolve(applied, found[1:])")
	atIf("journal: a mark shows an Else branch", "g.complete(j.sealRevision, !not[j.mark(i)], nil)", "not[j.mark(i)]")
	at("journal: the history shows a lost outcome", "j.resolve(applied, first[1:])")
	at("journal: an outcome stays unknown", "w.fail(ErrUnknown)")
	at("journal: a transaction is stuck", "w.stuck = true")
	at("journal: a refused batch is split", "case len(batch) > 1:")
	at("journal: it backs off from overload", "func (j *Journal) backOff() bool {")
	at("journal: a deleted seal is replaced", "j.sealNumber++")
	at("journal: a full store takes a delete without a seal", "var attempts atomic.Int64")
	at("journal: a refused delete is retried", "retry := NewDelete(")

	// Sessions and queues.
	in("client/session.go")
	atIf("session: it is lost at its deadline", "func (s *Session) ended(cause error) {", "errors.Is(cause, lease.ErrDeadline)")
	atIf("session: its lease is found gone", "func (s *Session) ended(cause error) {", "errors.Is(cause, lease.ErrGone)")
	at("session: a retired one is closed", "c.core.Background(")
	in("client/limits.go")
	at("limits: a silent holder gives up its lock", "err := l.breakClaims(")
	in("test/faults/chaos/traffic/hang.go")
	atIf("limits: a holder wakes up, and writes with its old token", `p.write("n",`,
		"w.mode == history.Bare && h.handle.Context().Err() != nil")
	in("internal/engine/lease/renewer.go")
	atIf("session: renewals share a batch", "left := batch[0].Left()", "len(batch) > 1")
	in("client/turnstile.go")
	atIf("queue: goroutines share a turnstile", "t.users++", "t.users > 0")
	in("client/ticket.go")
	at("queue: a caller leaves before its claim is answered", "if t.put != nil {")
	in("internal/engine/journal/claims.go")
	atIf("queue: a request for several locks waits", "if at.Ahead != nil {", "len(entries) > 1")
	in("internal/engine/queue/waiter.go")
	at("queue: a claim without a lease is ahead", "case err == nil && at.Ahead != nil:")
	in("internal/engine/queue/wait.go")
	at("queue: a waiter finds its claim gone", `return Position{}, fmt.Errorf("%v: %w", e.Queue, ErrClaimGone)`)
	at("semaphore: a waiter watches the whole queue", "matters := map[string]bool{entries[0].Key: true}")
	atIf("semaphore: a waiter watches single claims", "if len(entries) > 1", "len(at.nearest) > 0 && w.Matters == nil")
	in("internal/engine/conn/watch.go")
	at("queue: the standby watch wakes a waiter", "case <-late:")
	in("internal/engine/queue/claimwatcher.go")
	at("claim watcher: a watch shows a holder its loss", "if last := resp.Events[len(resp.Events)-1]; last.Kv.ModRevision > int64(claim.Token) {")
	at(probe.WatchEnded, "cw.unwatchAll()")
	at(probe.WatchPaused, "cw.awaitCalm(ctx)")
	at(probe.WatchStrained, "for cw.conn.Strained() && wait.Sleep(ctx, wait.Jitter(monitorPause)) {")
	in("internal/engine/inspect/free.go")
	at("pool: a caller with a permit watches the locks", "free, err = freeLocks(ctx, c, names)")
	in("internal/engine/breaks/breaks.go")
	at("break: of a holder", "then = append(then, closeFence(")
	at("break: of a waiter", "case ahead != nil:")

	// Remote sessions and holds.
	in("internal/engine/remote/renew.go")
	at("hold: it moves to another lease", "return next.TTL, true, nil")
	in("internal/engine/remote/request.go")
	at("hold: a repeated request finds its claim", "r.record(decodeClaim(r.Name, earlier))")
	atIf("remote: a lane is reused", "r.record(found)", "r.Number > lanes")
	atIf("remote: a request is for a permit", "r.record(found)", "r.Number > 0 && r.queue.Mode == keys.Permit")
	at("remote: a lane's key is taken", "case state.keyTaken:")
	atIf("remote: a lane is not as expected", "return requestState{claim: decodeClaim(r.Name, stored)", "hasLane != (r.Number > lanes)")
	at("remote: a request is late or overtaken", "case state.used:")
	at("remote: a cancellation overtakes its request", "for err == nil && !state.used {")
	atIf("remote: a release finds its lane moved on", "return deleteClaim(ctx, c, r.queue", "state.claim.Token != 0")
	at("remote: a request finds its session ended", "return requestState{}, errNoSession")
	in("internal/engine/remote/acquire.go")
	at("remote: a try is made final", "final := r.claim")
	at("remote: a try is withdrawn", "case errors.Is(outcome, fencing.ErrLocked):")
	in("internal/engine/remote/failure.go")
	at("remote: a waiter's claim is gone", "failure = r.whyGone(ctx)")
	in("internal/engine/remote/session.go")
	at("remote: a session is closed with claims", "for some := range slices.Chunk(deletes, claimsPerTxn) {")

	// The store.
	in("internal/engine/kvstore/fence.go")
	at("fence: it refuses a stale token", "case highest >= token:")
	at("fence: it refuses a waiter", "case head.CreateRevision < int64(token) && !h.shared:")
	in("internal/engine/kvstore/delegated.go")
	at("sequencer: a duplicate has applied the write", "case revision > 0:")
	at("sequencer: a barrier follows an uncertain write", "case uncertain != nil:")
	in("internal/engine/core/pending.go")
	at("store: a read waits for a pending write", "for _, done := range writes {")
	in("internal/engine/kvstore/update.go")
	atIf("update: it commits without a lock", "return err == nil && !resp.Succeeded, err", "resp.Succeeded")
	atIf("update: a commit without a lock conflicts", "return err == nil && !resp.Succeeded, err", "err == nil && !resp.Succeeded")
	atIf("update: UpdateAll commits without locks", "return err == nil && !resp.Succeeded, err", "resp.Succeeded && len(locks) > 1")
	in("client/update.go")
	at("update: it falls back to the lock", "err = l.updateLocked(ctx, u)")
	at("update: UpdateAll waits for one lock alone", "alone, err := l.acquire(")

	// Jobs and partitions.
	in("internal/engine/job/job.go")
	at("once: a success is recorded", "run.Outcome = keys.Succeeded")
	at("once: a tick is skipped without the lock", "return Run{Run: last, Skipped: true}, nil")
	at("once: a tick is skipped under the lock", "case skip || repeated:")
	atIf("once: a tick is tried again", "repeated := last.Token == token", "!skip && last.Token != token && last.Tick.Equal(job.Tick)")
	in("client/recipe/once.go")
	at("once: the lock is lost before the result is recorded", "started.Outcome = keys.Interrupted")
	atIf("once: the fence refuses a success", "started.Outcome = keys.Interrupted", "result == nil || result == l.Err()")
	in("client/recipe/partition.go")
	at("partition: it is handed over", "case !mine && p.stop != nil:")
	in("client/recipe/partition_run.go")
	at("partition: its function fails", "pause = p.backoff.Next()")
	at("partition: its lock is lost", "pause = planInterval")
	in("client/recipe/lead.go")
	at("Lead: it starts over after a loss", `engine.Log.Warn("the leadership was lost"`)
	return all
}

// These marks are the subject of TestFormerLeader.
const (
	droppedRevocation = "leases: a former leader's revocation is dropped"
	refusedRenewal    = "leases: an unconfirmed leader refuses a renewal"
	fastElection      = "failover: a leader is replaced at once"
	twoLeaders        = "failover: a leader lives on beside its successor"
)

// These marks are the subjects of TestFiveMembers and TestMixedTimings.
const (
	leaderWithFollower = "members: a leader is cut off together with a follower"
	changedTiming      = "members: a fault restarts one, which chooses a new timing"
	raisedTTL          = "leases: a long election timeout raises a TTL"
)
