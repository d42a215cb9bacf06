package kubernetes

import (
	"context"
	"fmt"
	"testing"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kubefence"
	"github.com/fencelock/fencelock/test/require"
)

// Labels fence an object that nobody has written to under a sequencer.
func TestLabels(t *testing.T) { labels(t, api(t)) }

func labels(t *testing.T, s *server) {
	c, others, name := s.configMaps(t, s.operator), s.configMaps(t, admin), s.newAccount(t)
	operator := write{"patch by the operator", func(ctx context.Context) error { return setBalance(ctx, c, name, "1") }}
	person := write{"patch by an administrator", func(ctx context.Context) error { return setBalance(ctx, others, name, "2") }}
	label := func(guard string) write {
		return write{"label " + guard, func(ctx context.Context) error {
			text := fmt.Appendf(nil, `{"metadata":{"labels":{"fencelock.dev/guard":%q,"fencelock.dev/writer":"default.operator"}}}`, guard)
			_, err := others.Patch(ctx, name, types.MergePatchType, text, meta.PatchOptions{})
			return err
		}}
	}
	own, other := asked{t, "accounts/42"}, asked{t, "accounts/43"}
	own.want(nil, 0, operator, label("accounts.42"))
	own.want(fencing.ErrMissing, 0, operator)
	other.want(fencing.ErrWrongGuard, 99, operator)
	other.want(nil, 0, person)
	other.want(nil, 99, person) // and this does not fence it
	own.want(fencing.ErrWrongGuard, 0, write{"annotate", func(ctx context.Context) error {
		_, err := others.Patch(ctx, name, types.MergePatchType, []byte(`{"metadata":{"annotations":{"fencelock.dev/fence":"accounts/43#5 x"}}}`), meta.PatchOptions{})
		return err
	}})
	own.want(nil, 34, operator)
	own.want(fencing.ErrStale, 33, operator)

	own.want(nil, 0, label("accounts.43")) // the fence stays
	own.want(fencing.ErrStale, 33, operator)
	other.want(fencing.ErrWrongGuard, 99, operator, person)

	own.want(fencing.ErrMissing, 0, write{"create", func(ctx context.Context) error {
		_, err := c.Create(ctx, &core.ConfigMap{ObjectMeta: meta.ObjectMeta{GenerateName: "labelled-",
			Labels: map[string]string{"fencelock.dev/writer": "default.operator"}}}, meta.CreateOptions{})
		return err
	}})
}

// A controller that copies the annotations of an object's parent fences the object itself.
func TestCopiedFence(t *testing.T) { copiedFence(t, api(t)) }

func copiedFence(t *testing.T, s *server) {
	c, fences := s.configMaps(t, s.operator), []string{"accounts/42#33 " + operator, "accounts/41#9 " + operator}
	if s.older {
		fences = fences[:1] // another lock's stays
	}
	for _, fence := range fences {
		cm := &core.ConfigMap{ObjectMeta: meta.ObjectMeta{GenerateName: "child-", Annotations: map[string]string{kubefence.Annotation: fence}}}
		a := asked{t, "accounts/42"}
		a.want(nil, 34, write{"create with " + fence, func(ctx context.Context) (err error) { cm, err = c.Create(ctx, cm, meta.CreateOptions{}); return err }})
		patch := write{"patch", func(ctx context.Context) error { return setBalance(ctx, c, cm.Name, "1") }}
		a.want(nil, 34, patch)
		a.want(fencing.ErrStale, 33, patch)
	}
}

// Deletes raise the fences of objects that finalizers keep. Others need no permission to patch.
func TestFinalizers(t *testing.T) { finalizers(t, api(t)) }

func finalizers(t *testing.T, s *server) {
	c := s.configMaps(t, s.operator)
	var names []string
	var patches, ends []write
	for i := range 3 {
		cm, err := s.admin().CoreV1().ConfigMaps("default").Create(t.Context(), &core.ConfigMap{ObjectMeta: meta.ObjectMeta{
			GenerateName: "kept-", Labels: map[string]string{"kept": "yes"}, Finalizers: []string{"example.com/clean-up"}}}, meta.CreateOptions{})
		require.NoError(t, err)
		names = append(names, cm.Name)
		patches = append(patches, write{fmt.Sprint("patch of ", i), func(ctx context.Context) error { return setBalance(ctx, c, cm.Name, "1") }})
		ends = append(ends, write{fmt.Sprint("end of ", i), func(ctx context.Context) error {
			_, err := c.Patch(ctx, cm.Name, types.MergePatchType, []byte(`{"metadata":{"finalizers":null}}`), meta.PatchOptions{})
			return err
		}})
	}
	a := asked{t, "accounts/42"}
	a.want(nil, 33, patches...)
	a.want(nil, 34, write{"dry run of a delete", func(ctx context.Context) error {
		return c.Delete(ctx, names[0], meta.DeleteOptions{DryRun: []string{meta.DryRunAll}})
	}})
	a.want(nil, 33, patches[0])
	a.want(nil, 34, write{"delete", func(ctx context.Context) error { return c.Delete(ctx, names[0], meta.DeleteOptions{}) }})
	a.want(fencing.ErrStale, 33, patches[0])
	a.want(nil, 34, write{"delete of a collection", func(ctx context.Context) error {
		return c.DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{LabelSelector: "kept=yes"})
	}})
	a.want(fencing.ErrStale, 33, append(patches, ends...)...)
	a.want(nil, 34, ends...)

	name, foreground := s.newAccount(t), meta.DeletePropagationForeground // which is a finalizer
	a.want(nil, 34, write{"delete in the foreground", func(ctx context.Context) error {
		return c.Delete(ctx, name, meta.DeleteOptions{PropagationPolicy: &foreground})
	}})
	a.want(fencing.ErrStale, 33, write{"patch", func(ctx context.Context) error { return setBalance(ctx, c, name, "1") }})

	pods := kubernetes.NewForConfigOrDie(s.fenced(t, s.operator)).CoreV1().Pods("default")
	pod, err := pods.Create(under(t.Context(), "accounts/42", 33), &core.Pod{ObjectMeta: meta.ObjectMeta{GenerateName: "pod-"},
		Spec: core.PodSpec{Containers: []core.Container{{Name: "c", Image: "i"}}}}, meta.CreateOptions{})
	require.NoError(t, err)
	a.want(nil, 34, write{"delete of a pod", func(ctx context.Context) error { return pods.Delete(ctx, pod.Name, meta.DeleteOptions{}) }})
}
