package logreplay

import (
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/membershippb"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestApply(t *testing.T) {
	encode := func(r *pb.InternalRaftRequest) []byte {
		r.ID = 1
		return require.Must(proto.Marshal(r))(t)
	}
	alarm := func(kind pb.AlarmType) []byte {
		return encode(&pb.InternalRaftRequest{Alarm: &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: kind}})
	}
	put := encode(&pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte("k")}})
	newMember := encode(&pb.InternalRaftRequest{
		ClusterMemberAttrSet: &membershippb.ClusterMemberAttrSetRequest{Member_ID: 7, MemberAttributes: &membershippb.Attributes{}},
	})
	enableAuth := [][]byte{
		encode(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root"}}),
		encode(&pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}}),
		encode(&pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}}),
		encode(&pb.InternalRaftRequest{Authenticate: &pb.InternalAuthenticateRequest{Name: "root"}}),
	}
	putAsRoot := encode(&pb.InternalRaftRequest{
		Header: &pb.RequestHeader{Username: "root", AuthRevision: 100}, Put: &pb.PutRequest{Key: []byte("k")},
	})

	for _, c := range []struct {
		name    string
		log     [][]byte
		writes  int64
		failure string
	}{
		{"a new leader and a new member", [][]byte{put, nil, newMember, put}, 2, ""},
		{"a full store", [][]byte{put, alarm(pb.AlarmType_NOSPACE), put}, 1, ""},
		{"users", append(enableAuth, put, putAsRoot), 1, ""},
		{"disputed data", [][]byte{put, alarm(pb.AlarmType_CORRUPT)}, 0, "CORRUPT"},
		{"an entry at which etcd panics", [][]byte{put, {0xff}}, 0, "failed to unmarshal"},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "db")
			db := backend.NewDefaultBackend(zap.NewNop(), path)
			schema.CreateMetaBucket(db.BatchTx())
			require.NoError(t, db.Close())

			var entries []*raftpb.Entry
			for i, data := range c.log {
				entries = append(entries, &raftpb.Entry{Term: new(uint64(2)), Index: new(uint64(i + 1)), Data: data})
			}
			revision, err := Apply(t.Context(), path, entries)
			if c.failure != "" {
				if err == nil || !strings.Contains(err.Error(), c.failure) {
					t.Errorf("got %v, want %q", err, c.failure)
				}
			} else if err != nil || revision != 1+c.writes {
				t.Errorf("got revision %d and %v, want %d", revision, err, 1+c.writes)
			}
		})
	}
}
