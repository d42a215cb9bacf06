package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kubefence"
	"github.com/fencelock/fencelock/test/require"
)

type write struct {
	name string
	do   func(ctx context.Context) error
}

// asked performs writes under sequencers, and reports which answer was wrong.
type asked struct {
	*testing.T
	lock string
}

// want performs a write under a token of the lock, 0 for none.
func (a asked) want(want error, token int64, writes ...write) {
	a.Helper()
	ctx := a.Context()
	if token != 0 {
		ctx = under(ctx, a.lock, token)
	}
	for _, w := range writes {
		if err := kubefence.Error(w.do(ctx)); !errors.Is(err, want) || want == nil && err != nil {
			a.Errorf("%s under %d: got %v, want %v", w.name, token, err, want)
		}
	}
}

// Every way to change an object is fenced.
func TestWrites(t *testing.T) {
	s := api(t)
	c, name := s.configMaps(t, s.operator), s.newAccount(t)
	patch := write{"patch", func(ctx context.Context) error { return setBalance(ctx, c, name, fmt.Sprint(rand.Int())) }}
	update := write{"update of a fresh copy", func(ctx context.Context) error {
		cm, err := c.Get(ctx, name, meta.GetOptions{})
		if err != nil {
			return err
		}
		cm.Annotations = nil // as if recreated
		cm.Data["balance"] = fmt.Sprint(rand.Int())
		_, err = c.Update(ctx, cm, meta.UpdateOptions{})
		return err
	}}
	apply := write{"server-side apply", func(ctx context.Context) error {
		text := fmt.Appendf(nil, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q},"data":{"x":"%d"}}`, name, rand.Int())
		_, err := c.Patch(ctx, name, types.ApplyPatchType, text, meta.PatchOptions{FieldManager: "operator"})
		return err
	}}
	remove := write{"delete", func(ctx context.Context) error { return c.Delete(ctx, name, meta.DeleteOptions{}) }}
	removeAll := write{"delete of a collection", func(ctx context.Context) error {
		return c.DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{FieldSelector: "metadata.name=" + name})
	}}
	a := asked{t, "accounts/42"}
	a.want(nil, 0, patch, update, apply) // nobody has fenced it yet
	a.want(nil, 34, patch, update, apply)
	a.want(fencing.ErrStale, 33, patch, update, apply, remove, removeAll)
	a.want(fencing.ErrStale, 9, patch) // numbers, not text
	a.want(fencing.ErrMissing, 0, patch, update, apply, remove, removeAll)
	a.want(nil, 34, patch, update, apply)
	a.want(nil, 1<<63-1, patch)
	a.want(fencing.ErrStale, 1<<63-2, patch, remove)
	a.want(nil, 1<<63-1, remove)

	cm := &core.ConfigMap{ObjectMeta: meta.ObjectMeta{Name: name}}
	create := write{"create", func(ctx context.Context) error { _, err := c.Create(ctx, cm, meta.CreateOptions{}); return err }}
	a.want(nil, 35, create) // the fence was deleted with the object
	a.want(fencing.ErrStale, 34, patch)
}

func (s *server) dynamic(t testing.TB, token, group, resource string) dynamic.ResourceInterface {
	t.Helper()
	return dynamic.NewForConfigOrDie(s.fenced(t, token)).Resource(schema.GroupVersionResource{Group: group, Version: "v1", Resource: resource}).Namespace("default")
}

const podSpec = `"selector":{"matchLabels":{"a":"b"}},"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"c","image":"i"}]}}`

// A status cannot carry an annotation: kubefence writes to the object itself first.
func TestStatus(t *testing.T) {
	s := api(t)
	for _, object := range []string{
		`{"apiVersion":"example.com/v1","kind":"Ledger"}`,
		`{"apiVersion":"apps/v1","kind":"Deployment","spec":{` + podSpec + `}}`,
	} {
		o := &unstructured.Unstructured{}
		require.NoError(t, o.UnmarshalJSON([]byte(object)))
		t.Run(o.GetKind(), func(t *testing.T) {
			c := s.dynamic(t, s.operator, o.GroupVersionKind().Group, strings.ToLower(o.GetKind())+"s")
			o.SetGenerateName("status-")
			var made *unstructured.Unstructured
			eventually(t, "the policy knows the kind, which takes 5 s for a new one", func() (err error) {
				made, err = c.Create(under(t.Context(), "ledgers", 30), o, meta.CreateOptions{})
				return err
			})
			patch := write{"patch of the status", func(ctx context.Context) error {
				text := fmt.Appendf(nil, `{"status":{"observedGeneration":%d}}`, rand.Int32())
				_, err := c.Patch(ctx, made.GetName(), types.MergePatchType, text, meta.PatchOptions{}, "status")
				return err
			}}
			a := asked{t, "ledgers"}
			a.want(nil, 30, patch)
			a.want(nil, 34, patch)
			a.want(fencing.ErrStale, 33, patch)
			a.want(fencing.ErrMissing, 0, patch)
		})
	}
}

// A scale request lacks the object's fence, so it is refused only if it has a sequencer.
func TestScale(t *testing.T) {
	s := api(t)
	c := s.dynamic(t, s.operator, "apps", "deployments")
	o := &unstructured.Unstructured{}
	require.NoError(t, o.UnmarshalJSON([]byte(`{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"generateName":"scaled-"},"spec":{`+podSpec+`}}`)))
	made, err := c.Create(under(t.Context(), "ledgers", 30), o, meta.CreateOptions{})
	require.NoError(t, err)
	scale := func(c dynamic.ResourceInterface, ctx context.Context) error {
		_, err := c.Patch(ctx, made.GetName(), types.MergePatchType, []byte(`{"spec":{"replicas":3}}`), meta.PatchOptions{}, "scale")
		return err
	}
	if err := scale(c, under(t.Context(), "ledgers", 30)); err == nil || !strings.Contains(err.Error(), "fencelock: not-claimed/scale") {
		t.Errorf("under a sequencer: got %v, want it refused", err)
	}
	if err := scale(s.dynamic(t, admin, "apps", "deployments"), t.Context()); err != nil {
		t.Errorf("by an administrator: %v", err)
	}
}

// Kubernetes copies a Deployment's annotations to its ReplicaSet whenever they change, and
// "kubectl rollout undo" copies those of an older ReplicaSet back.
func TestCopiedAnnotations(t *testing.T) {
	s := api(t)
	made := map[string]*unstructured.Unstructured{}
	for _, kind := range []string{"Deployment", "ReplicaSet"} {
		o := &unstructured.Unstructured{}
		require.NoError(t, o.UnmarshalJSON(fmt.Appendf(nil, `{"apiVersion":"apps/v1","kind":%q,"metadata":{"generateName":"copied-",
			"annotations":{%q:"ledgers#30 %s"}},"spec":{%s}}`, kind, kubefence.Annotation, operator, podSpec)))
		var err error
		if made[kind], err = s.dynamic(t, admin, "apps", strings.ToLower(kind)+"s").Create(t.Context(), o, meta.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	annotate := func(kind string, value int) error {
		text := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:"ledgers#%d %s"}}}`, kubefence.Annotation, value, operator)
		_, err := s.dynamic(t, admin, "apps", strings.ToLower(kind)+"s").Patch(t.Context(), made[kind].GetName(), types.MergePatchType, text, meta.PatchOptions{})
		return err
	}
	for _, value := range []int{31, 30} { // a new leader, and an override
		if err := annotate("ReplicaSet", value); err != nil {
			t.Errorf("copy %d to the ReplicaSet: %v", value, err)
		}
	}
	if err := annotate("Deployment", 29); err != nil {
		t.Errorf("copy an older annotation to the Deployment: %v", err)
	}
	c := s.dynamic(t, s.operator, "apps", "deployments")
	asked{t, "ledgers"}.want(fencing.ErrStale, 29, write{"patch", func(ctx context.Context) error {
		_, err := c.Patch(ctx, made["Deployment"].GetName(), types.MergePatchType, []byte("{}"), meta.PatchOptions{})
		return err
	}})
}

// Writers with no sequencer, or another lock's, work as before and cannot move the fence.
func TestOthers(t *testing.T) {
	s := api(t)
	c, others, name := s.configMaps(t, s.operator), s.configMaps(t, admin), s.newAccount(t)
	require.NoError(t, setBalance(under(t.Context(), "accounts/42", 34), c, name, "1"))
	for lock, ctx := range map[string]context.Context{"none": t.Context(), "another": under(t.Context(), "accounts/43", 99)} {
		if err := setBalance(ctx, others, name, lock); err != nil {
			t.Errorf("under a sequencer of %s: %v", lock, err)
		}
	}
	annotate := func(value, manager string) error {
		text := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%s}}}`, kubefence.Annotation, value)
		_, err := others.Patch(t.Context(), name, types.MergePatchType, text, meta.PatchOptions{FieldManager: manager})
		return err
	}
	a := asked{t, "accounts/42"}
	patch := write{"patch", func(ctx context.Context) error { return setBalance(ctx, c, name, "2") }}
	for _, value := range []string{"null", `"accounts/42#33"`, `"accounts/42#99"`, `"x"`} {
		if err := annotate(value, ""); err != nil {
			t.Errorf("annotate %s: %v", value, err)
		}
		a.want(fencing.ErrStale, 33, patch)
		a.want(nil, 34, patch)
	}
	if err := annotate(`"accounts/42#20"`, "fencelock.dev/override"); err != nil {
		t.Errorf("override: %v", err)
	}
	a.want(nil, 21, patch)
	text := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:"accounts/42#1"}}}`, kubefence.Annotation)
	if _, err := c.Patch(t.Context(), name, types.MergePatchType, text, meta.PatchOptions{FieldManager: "fencelock.dev/override"}); err == nil {
		t.Error("the operator could override the fence")
	}
	if err := others.Delete(t.Context(), name, meta.DeleteOptions{}); err != nil {
		t.Errorf("delete: %v", err)
	}
}

// Cluster-scoped objects can be fenced and overridden too, and an administrator can run a
// controller locally.
func TestClusterScope(t *testing.T) {
	c := kubernetes.NewForConfigOrDie(api(t).fenced(t, admin)).CoreV1().Namespaces()
	ns, err := c.Create(under(t.Context(), "tenants", 30), &core.Namespace{ObjectMeta: meta.ObjectMeta{GenerateName: "tenant-"}}, meta.CreateOptions{})
	require.NoError(t, err)
	patch := func(manager, annotation string) write {
		return write{"patch by " + manager, func(ctx context.Context) error {
			text := fmt.Appendf(nil, `{"metadata":{"labels":{"x":"%d"},"annotations":{%s}}}`, rand.Int32(), annotation)
			_, err := c.Patch(ctx, ns.Name, types.MergePatchType, text, meta.PatchOptions{FieldManager: manager})
			return err
		}}
	}
	a := asked{t, "tenants"}
	a.want(nil, 30, patch("operator", ""))
	a.want(fencing.ErrStale, 29, patch("operator", ""))
	a.want(nil, 0, patch("operator", "")) // others share the administrator's name
	a.want(nil, 0, patch("fencelock.dev/override", fmt.Sprintf(`%q:null`, kubefence.Annotation)))
	a.want(nil, 29, patch("operator", ""))
}
