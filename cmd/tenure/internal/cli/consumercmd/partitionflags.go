package consumercmd

import (
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
)

// partitionFlags are the flags that list a group's partitions.
type partitionFlags struct {
	partitions   int
	partitionIDs []string
}

func (f *partitionFlags) definePartitions(flags *pflag.FlagSet) {
	flags.IntVar(&f.partitions, "partitions", 0, "number of partitions; their IDs are 0, 1, 2, ...")
	flags.Var(&cli.ListValue{All: &f.partitionIDs}, "partition-ids",
		"`ids` of the partitions, separated by commas or line breaks (not spaces), instead of --partitions")
}

// checkPartitions requires exactly one of the flags.
func (f *partitionFlags) checkPartitions(p *cli.Problems) {
	switch {
	case p.Given("partitions") && p.Given("partition-ids"):
		p.Addf("--partitions and --partition-ids are mutually exclusive; omit one of them")
	case p.Given("partition-ids"):
		sorted := slices.Sorted(slices.Values(f.partitionIDs))
		hasDuplicates := len(slices.Compact(sorted)) != len(f.partitionIDs)
		p.Wantf(len(sorted) > 0 && !hasDuplicates,
			"--partition-ids must be IDs separated by commas, each given once, not %q", strings.Join(f.partitionIDs, ","))
	default:
		p.Wantf(f.partitions > 0 && f.partitions <= maxPartitions,
			"--partitions must be from 1 to %d, not %d", maxPartitions, f.partitions)
	}
}

// ids returns the IDs of the partitions, or nil if neither flag is given.
func (f *partitionFlags) ids() []string {
	ids := f.partitionIDs
	for i := range f.partitions {
		ids = append(ids, strconv.Itoa(i))
	}

	return ids
}
