package consumercmd

import (
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/internal/identity"
)

// memberFlags are the flags of commands that join a group as a member.
type memberFlags struct {
	balancer.Options
	cli.StatusFlags

	groupText string
	group     tenure.Group
}

func (f *memberFlags) define(
	flags *pflag.FlagSet, lookup cli.LookupEnv, drainTimeout time.Duration, drainUsage string,
) {
	// A container image can set the variable, so that no manifest has to repeat the version.
	_, version := lookup.Find("program-version")

	flags.StringVar(&f.groupText, "group", "", groupUsage)
	flags.StringVar(&f.OwnerID, "owner-id", "",
		"unique `name` of this process in the group; an in-place restart with the same name need not wait for --ttl "+
			"(default: the host name and a random suffix)")

	flags.DurationVar(&f.LeaseTTL, "ttl", 0,
		"time until other processes claim the partitions of a dead process, in whole seconds"+cli.TTLDefault)
	f.Define(flags, "", "serve /metrics, /healthz and /readyz on this `address`, such as :9090")
	flags.IntVar(&f.Weight, "weight", 1, "share of the partitions, relative to the other processes")
	flags.StringVar(&f.ProgramVersion, "program-version", version,
		"`version` of your program, shown by member list, top and the metrics (default: $TENURE_PROGRAM_VERSION)")
	flags.IntVar(&f.Capacity, "capacity", 0,
		"own at most this many partitions (0: no limit, or the number of CPUs for a job)")
	flags.DurationVar(&f.Grace, "grace", 0,
		"reserve the partitions of this process while it restarts, for at most --ttl plus this long; "+
			"no other process handles them in the meantime")

	flags.DurationVar(&f.DrainTimeout, "drain-timeout", drainTimeout, drainUsage)
}

func (f *memberFlags) check(p *cli.Problems) {
	f.StatusFlags.Check(p)

	group, err := cli.ParseGroup(f.groupText)
	f.group = group
	p.Wantf(f.groupText != "",
		"--group is missing; use the same one for all processes that share the partitions, such as --group orders/billing")
	p.Wantf(err == nil || f.groupText == "", "--group must be topic/group or namespace/topic/group, such as "+
		"orders/billing, not %q%s", f.groupText, strings.TrimSuffix(". "+cli.ShellExpansionHint(f.groupText), ". "))

	p.TTL(f.LeaseTTL)
	p.Wantf(f.OwnerID != "" || !p.Given("owner-id"), "--owner-id must not be empty; omit it for a random one")
	p.Wantf(f.Weight > 0, "--weight must be at least 1, not %d", f.Weight)
	p.Wantf(f.Capacity >= 0, "--capacity must be at least 1, or 0 for no limit, not %d", f.Capacity)
	p.Wantf(f.Grace >= 0 && f.Grace%time.Second == 0, "--grace must be whole seconds, such as 30s, not %v", f.Grace)
	p.Wantf(f.Grace == 0 || p.Given("owner-id"),
		"--grace needs an --owner-id that is the same after a restart")

	const maxVersion = 256
	p.Wantf(len(f.ProgramVersion) <= maxVersion && utf8.ValidString(f.ProgramVersion),
		"--program-version must be UTF-8 of at most %d bytes, not %.40q", maxVersion, f.ProgramVersion)

	p.Wantf(f.DrainTimeout > 0, "--drain-timeout must be above 0, not %v", f.DrainTimeout)
}

// owner returns --owner-id, or a random owner ID that is fixed for the life of the process.
func (f *memberFlags) owner() string {
	if f.OwnerID == "" {
		f.OwnerID = identity.NewOwnerID()
	}

	return f.OwnerID
}

func (f *memberFlags) options(log *zap.Logger) balancer.Options {
	options := f.Options
	options.OwnerID = f.owner()
	options.Logger = log.Named("balancer")

	return options
}

const groupUsage = "`topic/group` that the processes share, or namespace/topic/group"
