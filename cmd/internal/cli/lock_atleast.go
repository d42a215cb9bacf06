package cli

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// reservation keeps locks taken for a time, even if their holder dies. It is a second
// claim in each queue, behind the holder's, under a lease that is never renewed.
type reservation struct {
	etcd    *clientv3.Client
	lease   clientv3.LeaseID
	timeout time.Duration // of a request
}

// reserve reserves the locks that are held. The lease is granted after the locks, so it
// cannot expire too early.
func (h *holding) reserve(ctx context.Context, c *client.Client) (err error) {
	holder, err := h.ownClaim(ctx, c)
	if err != nil {
		return err
	}
	cfg := h.plan.config.Client
	bounded, cancel := outcome.WithTimeout(ctx, cfg.DialTimeout)
	defer cancel()
	r := &reservation{etcd: c.Etcd(), timeout: cfg.DialTimeout}
	lease, err := outcome.Ask(bounded, &outcome.Members{}, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return r.etcd.Grant(ctx, int64((h.plan.atLeast+time.Second-1)/time.Second))
	})
	if err == nil {
		r.lease = lease.ID
		err = r.put(bounded, h.plan, holder)
	}
	if err != nil {
		r.withdraw()
		return outcome.ReadError(bounded, fmt.Sprintf("%s: keep it taken for %v", h.plan.what(), h.plan.atLeast), err, c.Etcd().Endpoints())
	}
	h.reserved = r
	return nil
}

// ownClaim reads the claim that holds the first of the locks.
func (h *holding) ownClaim(ctx context.Context, c *client.Client) (client.Claim, error) {
	name := h.plan.names[0]
	info, err := c.Inspect(ctx, name)
	if err != nil && info.Name == "" {
		return client.Claim{}, err
	}
	if len(info.Holders) == 0 || info.Holders[0].Token != h.sequencers[0].Token {
		return client.Claim{}, fmt.Errorf("lock %q: %w before its command was started", name, client.ErrLost)
	}
	return info.Holders[0], nil
}

// put adds the claims if the holder's still exists. It also puts a seal, which lasts as long
// as the lease and keeps a late duplicate from bringing back a claim that was broken.
func (r *reservation) put(ctx context.Context, p *lockPlan, holder client.Claim) error {
	space, err := keys.NewSpace(p.config.Client.Namespace)
	if err != nil {
		return err
	}
	value := holder.ClaimValue
	value.Kind, value.Reason = keys.KindReservation, "at least "+p.atLeast.String()
	value.Seal, value.Released = "", 0
	seal := space.Seal(keys.SealAt(p.names[0], false), int64(r.lease))
	puts := []clientv3.Op{clientv3.OpPut(seal, "", clientv3.WithLease(r.lease))}
	for _, name := range p.names {
		puts = append(puts, clientv3.OpPut(space.Claim(name, int64(r.lease), 0), value.Encode(), clientv3.WithLease(r.lease)))
	}
	once := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(seal), "=", 0)}, puts, nil)
	resp, err := outcome.Ask(ctx, &outcome.Members{}, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return r.etcd.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(holder.Key), "=", int64(holder.Token))).Then(once).Commit()
	})
	if err == nil && !resp.Succeeded {
		err = client.ErrLost
	}
	return err
}

// withdraw ends a reservation whose command was not run. If that fails, the lease
// expires.
func (r *reservation) withdraw() {
	if r == nil || r.lease == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), r.timeout)
	defer cancel()
	_, _ = outcome.Ask(ctx, &outcome.Members{}, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) { return r.etcd.Revoke(ctx, r.lease) })
}
