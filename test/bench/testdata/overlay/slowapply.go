package etcdinternals

import (
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
)

// timePerWrite is a time.Duration. It outlasts the applier, which etcd replaces after a snapshot.
var timePerWrite atomic.Int64

// InstallSlowApplier lets the benchmark slow a member down, by putting a duration in the key "slow apply".
func InstallSlowApplier(server *etcdserver.EtcdServer) {
	applier := unexported[apply.UberApplier](server, "uberApply")
	*applier = slowApplier{*applier}
}

type slowApplier struct{ next apply.UberApplier }

func (a slowApplier) Apply(r *apply.InternalRaftRequestWrapper, should membership.ShouldApplyV3) *apply.Result {
	if string(r.GetPut().GetKey()) == "slow apply" {
		d, err := time.ParseDuration(string(r.Put.Value))
		if err != nil {
			panic(err)
		}
		timePerWrite.Store(int64(d))
	}

	time.Sleep(time.Duration(max(1, sealedWrites(r.Txn)) * timePerWrite.Load()))
	return a.next.Apply(r, should)
}

// sealedWrites counts the writes that group commit has merged into txn. Each of them compares the revision of its seal.
func sealedWrites(txn *pb.TxnRequest) (n int64) {
	for _, compare := range txn.GetCompare() {
		if compare.Target == pb.Compare_MOD {
			n++
		}
	}
	for _, op := range txn.GetSuccess() {
		n += sealedWrites(op.GetRequestTxn())
	}
	return n
}
