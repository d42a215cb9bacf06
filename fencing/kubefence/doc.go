// Package kubefence fences Kubernetes objects: if a controller was paused past its lease
// and then continues to write, the API server refuses its writes. The cluster needs the
// admission policy in deploy/kubernetes/fence.yaml; docs/kubernetes.md describes all
// steps.
//
// [Wrap] adds sequencers to every write through a [rest.Config]: those in the request's
// context, and that of the election which the process has won. The first such write
// fences the object. [NewLease] and [NewElection] return locks for client-go's leader
// election, and therefore for controller-runtime's, that know the sequencer of their term
// and wrap the configuration as well. The rest of a controller does not change:
//
//	cfg := ctrl.GetConfigOrDie()
//	lock, err := kubefence.NewLease(ctx, cfg, "default", "operator")
//	…
//	mgr, err := ctrl.NewManager(cfg, ctrl.Options{
//		LeaderElection: true, LeaderElectionResourceLockInterface: lock,
//	})
//
// # Reads
//
// Reading does not raise the fence, especially not from an informer's cache. Until a new
// leader has written to an object, the old one still can. If you make a decision based on
// what you have read, and then write without its resourceVersion, send an empty patch
// first: it returns the object and locks out the older leader.
//
// # Which lock fences an object
//
// An object has one fence, of the lock of the first write with a sequencer. Those in the
// request's context come first, so with Wrap alone, each object can have a lock of its own.
// Two labels protect an object before that write:
//
//	fencelock.dev/guard=default.operator    the only lock that can fence it, with "." for "/"
//	fencelock.dev/writer=default.operator   the service account that must send that lock's token
//
// If another lock has already fenced the object, that fence stays until it is overridden, which
// takes the permission "override" on "fences" in the API group fencelock.dev. If controllers
// with different locks write to one object, only one of them is protected from its earlier
// leaders: choose it with the first label, and give each a service account of its own.
//
// # Refusals
//
// All are 403 and begin with "fencelock: ". [Error] converts the first four.
//
//	stale        a newer holder has written: stop, and start over
//	missing      the write was not sent through this package
//	wrong-guard  the token is not of the lock that fences the object
//	malformed    the text is not a sequencer
//	protected    before Kubernetes 1.36: only an override may change the annotation
//	not-claimed  this kind of request cannot raise the fence
//
// A write of the status, or a delete that finalizers delay, is not-claimed at first. This package
// then patches the object and repeats the request. If that has a resourceVersion, it fails once for
// each object and leader, as a conflict. Instead of scaling, patch spec.replicas.
//
// # Kubernetes 1.30 to 1.35
//
// "kubectl apply" reports that it does not know MutatingAdmissionPolicy, and the rest works: this
// package writes the annotation itself, with one more request per object and leader. An object
// that a controller creates is then fenced only from its second write on, or by another lock if
// it was created with a copy of that lock's annotation. An update without the annotation is
// refused, and so is "kubectl rollout undo" of a Deployment that a new leader has written since.
// Tests run on Kubernetes 1.37, also emulating 1.34.
//
// # Limitations
//
// Leases, Events, EndpointSlices, ReplicaSets and service account tokens are not fenced. A pod that
// the new leader has deleted stays open to the old one for its grace period. Writes to a kind that
// was defined a moment ago fail with 503 until the API server has loaded its schema.
//
// A deleted object has no fence, so the old leader can create it again. Equal tokens are
// admitted, so a holder's own delayed request can be applied after its next one, unless
// it has a resourceVersion. Requests to evict and bind are not fenced; neither are
// requests to scale, which are refused if they carry a sequencer. A sequencer is not a
// credential: anyone who may write an object can send a higher token, which locks others
// out until somebody overrides it.
package kubefence
