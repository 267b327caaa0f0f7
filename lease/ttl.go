package lease

import (
	"context"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/defaults"
)

// chooseTTL sets the default TTL if the keeper has none yet, so only the first grant changes it.
func (k *Keeper) chooseTTL(ctx context.Context) error {
	if k.ttl != 0 {
		return nil
	}

	shortest, err := k.etcd.ShortestTTL(ctx)
	if err != nil {
		return err
	}

	k.ttl = defaults.LeaseTTL(shortest)
	k.log.Info("using the default lease TTL", zap.Duration("ttl", k.ttl), zap.Duration("shortest_ttl", shortest))
	return nil
}
