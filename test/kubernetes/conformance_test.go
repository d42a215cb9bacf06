package kubernetes

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	typed "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/kubefence"
)

const operator = "system:serviceaccount:default:operator"

// store has one ConfigMap per guard, with one entry per key.
type store struct {
	t     testing.TB
	admin typed.ConfigMapInterface
	own   []typed.ConfigMapInterface // by API server; they take turns
	turn  atomic.Int64

	mu    sync.Mutex
	names map[string]string // by guard
}

type textKey struct{}

// rawText sends the context's text instead of a sequencer.
type rawText struct{ next http.RoundTripper }

func (r rawText) RoundTrip(req *http.Request) (*http.Response, error) {
	if text, ok := req.Context().Value(textKey{}).(string); ok {
		req = req.Clone(req.Context())
		req.Header.Set("Impersonate-User", operator)
		req.Header.Set("Impersonate-Extra-fencelock.dev%2Fsequencer", text)
	}
	return r.next.RoundTrip(req)
}

func openStore(t testing.TB, servers []*server) fencingtest.Resource {
	s := &store{t: t, admin: servers[0].admin().CoreV1().ConfigMaps("default"), names: map[string]string{}}
	for _, server := range servers {
		cfg := server.fenced(t, server.operator)
		cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return rawText{next} })
		s.own = append(s.own, kubernetes.NewForConfigOrDie(cfg).CoreV1().ConfigMaps("default"))
	}
	return s
}

// object returns the name of a guard's ConfigMap, which is fenced from the start.
func (s *store) object(guard string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if name := s.names[guard]; name != "" {
		return name, nil
	}
	fence := fencing.Sequencer{Lock: guard, Token: 1}.String() + " " + operator
	cm, err := s.admin.Create(s.t.Context(), &core.ConfigMap{ObjectMeta: meta.ObjectMeta{GenerateName: "conformance-",
		Annotations: map[string]string{kubefence.Annotation: fence}}}, meta.CreateOptions{})
	if err == nil {
		s.names[guard] = cm.Name
	}
	return s.names[guard], err
}

func (s *store) Do(ctx context.Context, op fencingtest.Op) (string, error) {
	name, err := s.object(op.Guard)
	if err != nil {
		return "", err
	}
	if op.Text != "" {
		ctx = context.WithValue(ctx, textKey{}, op.Text)
	} else if op.Sequencer != (fencing.Sequencer{}) {
		ctx = fencing.NewContext(ctx, op.Sequencer)
	}
	data := map[string]*string{}
	switch op.Kind {
	case fencingtest.Write:
		data[op.Key] = &op.Value
	case fencingtest.Delete:
		data[op.Key] = nil
	}
	patch, err := json.Marshal(map[string]any{"data": data})
	if err != nil {
		return "", err
	}
	cm, err := s.own[s.turn.Add(1)%int64(len(s.own))].Patch(ctx, name, types.MergePatchType, patch, meta.PatchOptions{})
	if err != nil {
		return "", kubefence.Error(err)
	}
	return cm.Data[op.Key], nil
}

// The requests go to two API servers in turn.
func TestConformance(t *testing.T) {
	s := api(t)
	conform(t, nil, s, s.sibling(t))
}

// Before 1.36 the API server does not write the annotation, and kubefence does.
func TestOlderServer(t *testing.T) {
	s := olderAPI(t)
	t.Run("conformance", func(t *testing.T) {
		conform(t, map[fencingtest.Capability]string{fencingtest.Texts: "what goes past kubefence does not write the annotation"}, s)
	})
	t.Run("labels", func(t *testing.T) { labels(t, s) })
	t.Run("copied fence", func(t *testing.T) { copiedFence(t, s) })
	t.Run("finalizers", func(t *testing.T) { finalizers(t, s) })
}

func conform(t *testing.T, without map[fencingtest.Capability]string, servers ...*server) {
	all := map[fencingtest.Capability]string{
		fencingtest.Verifies: "an admission policy cannot ask the lock service",
		fencingtest.Restarts: "the fence lies in the object, and the API server keeps nothing by itself",
	}
	maps.Copy(all, without)
	fencingtest.Run(t, fencingtest.Harness{Without: all,
		Open: func(t testing.TB, _ fencingtest.Verify) fencingtest.Resource { return openStore(t, servers) }})
}
