package serve

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// stallTime is longer than the programs' expiration interval.
const stallTime = 90 * time.Second

// The hub had four partitions when the client counted them, and now has six.
func TestOffer_ReturnsOwnExpiredPartitions(t *testing.T) {
	t.Parallel()

	for _, language := range []string{"go", "python"} {
		simulate(t, func(f *fleet) {
			f.withPartitions(6)
			ann := f.start("ann", language)
			ann.take(numbers(0, 4)...)
			require.Equal(f, numbers(0, 6), ann.renew())

			// After a stall, the SDK claims as many expired partitions as it has counted.
			pass(stallTime)
			require.Equal(f, numbers(0, 6), ann.expired())
			ann.take(numbers(2, 6)...)

			// Its next round renews the others too.
			pass(roundTime)
			require.Equal(f, numbers(0, 6), ann.renew(), language)
		})
	}
}

func TestOffer_OwnExpiredPartitionStaysExpiredForOthers(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.withPartitions(4)
		ann := f.start("ann", "python")
		bob := f.start("bob", "python")
		ann.take("0", "1")
		bob.take("2", "3")

		// Both stall. Ann then leaves partition 1, which is offered to her.
		pass(stallTime)
		ann.take("0")
		bob.take("2", "3")
		offered := ann.list()["1"]
		require.False(f, isExpired(offered))

		// Bob sees its true age. He claims it first, so she loses.
		require.Equal(f, []string{"1"}, bob.expired())
		bob.take("1")
		require.Nil(f, ann.tryClaim("1", "ann", offered.ETag))
	})
}

// If it looked expired after a stall, the client could spend its rounds on claims that cannot succeed.
func TestOffer_KeepsUnclaimablePartitionHidden(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.reset("0", tenure.At(60))
		ann := f.start("ann", "go")
		require.Nil(f, ann.tryClaim("0", "ann", nil))
		ann.take("1")

		pass(stallTime)
		require.Equal(f, []string{"1"}, ann.expired())
	})
}

// This is a documented limit. Only the SDK knows its expiration interval, so it alone takes over from a hung owner.
func TestOffer_OmitsPartitionsOfHungOwner(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.withPartitions(6)
		ann := f.start("ann", "python")
		hangs := f.start("hangs", "python")
		hangs.take("3", "4", "5")

		// Ann counted four partitions before the hub grew, and claims no more.
		pass(stallTime)
		ann.take(numbers(0, 4)...)
		require.Equal(f, numbers(0, 4), ann.renew())

		// She gets the rest when the hung process ends.
		hangs.stopGateway()
		require.Equal(f, numbers(0, 6), ann.renew())
	})
}
