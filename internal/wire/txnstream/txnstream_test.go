package txnstream_test

import (
	"bytes"
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// addWithPrefixes adds a message and all of its truncations to the corpus.
func addWithPrefixes(f *testing.F, message []byte) {
	for n := range len(message) + 1 {
		f.Add(message[:n])
	}
}

// No message makes a member panic, and a parsed request is unchanged after being encoded and parsed again.
func FuzzRequest(f *testing.F) {
	claim := &txnstream.ShortTxn{Lease: 1 << 62, Seal: "seal/0", SealRevision: 5, SealValue: "name", Claim: "a/@/1", Value: "{}"}
	for _, req := range []txnstream.Request{
		{ID: 1, Sheddable: true, Short: claim},
		{ID: 2, Short: &txnstream.ShortTxn{Lease: -1, Seal: "\xff", Claim: "/", Token: -1}},
		{ID: 3, Short: &txnstream.ShortTxn{}},
		{ID: 1 << 63, Txn: claim.Txn()},
	} {
		message := req.Append(nil)
		got, err := txnstream.ParseRequest(message, proto.Unmarshal)
		if err != nil || !sameRequest(got, req) {
			f.Errorf("got %+v, %v; want %+v", got, err, req)
		}
		addWithPrefixes(f, message)
	}

	f.Fuzz(func(t *testing.T, message []byte) {
		req, err := txnstream.ParseRequest(message, proto.Unmarshal)
		if err != nil {
			return
		}

		again, err := txnstream.ParseRequest(req.Append(nil), proto.Unmarshal)
		if err != nil || !sameRequest(again, req) {
			t.Errorf("got %+v, %v; want %+v", again, err, req)
		}
	})
}

func sameRequest(a, b txnstream.Request) bool {
	return a.ID == b.ID && a.Sheddable == b.Sheddable && proto.Equal(a.Transaction(), b.Transaction())
}

// No message makes a client panic, and an answer is either a response or an error.
func FuzzResponse(f *testing.F) {
	for _, answer := range []txnstream.Response{
		{ID: 1, Revision: 1 << 40},
		{ID: 2, Txn: &pb.TxnResponse{Header: &pb.ResponseHeader{Revision: 7}, Succeeded: true}},
		{ID: 3, Err: rpctypes.ErrGRPCNoSpace},
		{ID: 4, Err: context.Canceled},
	} {
		message := answer.Append(nil)
		if got, err := txnstream.ParseResponse(message); err != nil || !bytes.Equal(got.Append(nil), message) {
			f.Errorf("got %+v, %v; want %+v", got, err, answer)
		}
		addWithPrefixes(f, message)
	}
	f.Add([]byte{1, 1, 0})    // revision 0
	f.Add([]byte{1, 2, 0, 0}) // an error with the code OK

	f.Fuzz(func(t *testing.T, message []byte) {
		answer, err := txnstream.ParseResponse(message)
		if err != nil {
			return
		}
		if resp, err := answer.TxnResponse(); (resp == nil) == (err == nil) {
			t.Errorf("got %v and %v, want one of them", resp, err)
		}
	})
}
