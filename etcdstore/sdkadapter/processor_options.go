package sdkadapter

import (
	"cmp"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/hublink"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/validate"
)

// defaultUpdateInterval is the SDK's.
const defaultUpdateInterval = 10 * time.Second

// Options configures [NewProcessor].
type Options struct {
	// Processor has the SDK's options. A new group needs StartPositions. UpdateInterval is the delay before a client
	// that the program has closed is replaced. LoadBalancingStrategy and PartitionExpirationDuration have no effect.
	//
	// Defaults to the SDK's defaults.
	Processor *azeventhubs.ProcessorOptions

	// Member has the options of the Processor's member, such as its prefix, lease TTL, logger, check and grace.
	// StallLimit is how long the program may go without a call of an open client. CheckpointInterval has no effect.
	//
	// Defaults to the balancer's defaults, except that Lag queries the hub, and BalanceBy is [balancer.ByLoad].
	Member *balancer.Options
}

// settings are the options of a Processor, with defaults.
type settings struct {
	member      balancer.Options
	starts      starts
	prefetch    int32
	reopenDelay time.Duration
	moveErr     error // see newMoveError
}

// values returns copies of both sets of options. o may be nil.
func (o *Options) values() (sdk azeventhubs.ProcessorOptions, member balancer.Options) {
	if o != nil && o.Processor != nil {
		sdk = *o.Processor
	}

	if o != nil && o.Member != nil {
		member = *o.Member
	}

	return sdk, member
}

// validate checks all but the member's options, which need the name of the group.
func (o *Options) validate(etcd *clientv3.Client, client *azeventhubs.ConsumerClient) error {
	sdk, _ := o.values()

	problems := new(validate.Problems)
	problems.At("etcd").Client(etcd)
	problems.At("client").Check(client != nil, "", "nil", "the event hub's client")

	check := problems.At("Options.Processor").Check
	check(sdk.UpdateInterval >= 0, "UpdateInterval", sdk.UpdateInterval, "0 or more")
	check(sdk.Prefetch <= hublink.MaxCredit, "Prefetch", sdk.Prefetch, "at most 5000")

	if client != nil {
		hublink.CheckStarts(client, sdk.StartPositions, "Options.Processor.StartPositions", problems)
	}

	return problems.Err()
}

func (o *Options) withDefaults(etcd *clientv3.Client) *settings {
	sdk, member := o.values()
	member.Logger = loglimit.New(cmp.Or(member.Logger, defaults.OfClient(etcd).Logger))

	return &settings{
		member:      member,
		starts:      newStarts(sdk.StartPositions),
		prefetch:    sdk.Prefetch,
		reopenDelay: cmp.Or(sdk.UpdateInterval, defaultUpdateInterval),
		moveErr:     newMoveError(),
	}
}
