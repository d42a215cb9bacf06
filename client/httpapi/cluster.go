package httpapi

import (
	"context"
	"math/rand/v2"
	"strconv"

	"github.com/fencelock/fencelock/client/holds"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// identity is the response that names a cluster.
type identity struct {
	ID string `json:"id" doc:"The cluster's ID, in hex. Endpoints with different IDs would each grant the same lock."`
}

type clusterOutput struct{ Body identity }

// cluster asks a member each time, because a restored cluster has another ID.
func (a *API) cluster(ctx context.Context, _ *struct{}) (*clusterOutput, error) {
	ctx, cancel := context.WithTimeout(ctx, holds.Patience)
	defer cancel()
	id, err := outcome.Ask(ctx, outcome.NewMembers(rand.Int64()), func(ctx context.Context) (uint64, error) {
		return outcome.ClusterID(ctx, a.client.Etcd())
	})
	return &clusterOutput{identity{strconv.FormatUint(id, 16)}}, err
}
