package doctor

import (
	"context"
	"fmt"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/defaults"
)

// ttl checks which etcd outages the fleet's TTL outlasts. shortest is the minimum TTL that etcd grants.
func (e *examination) ttl(ctx context.Context, shortest time.Duration) {
	text := fmt.Sprintf("the shortest lease is %v", shortest)
	if shortest > e.TTL {
		e.report(inspect.Warning, "leases", fmt.Sprintf("%s, longer than --ttl %v", text, e.TTL),
			"The partitions of a process that dies stay owned for that long. etcd's --election-timeout sets it.")
	} else {
		e.report(inspect.OK, "leases", fmt.Sprintf("%s, and the default TTL is %v", text, defaults.LeaseTTL(shortest)), "")
	}

	granted := max(e.TTL, shortest)
	needed := defaults.TTLForElection(shortest)
	if granted < needed {
		e.report(inspect.Warning, "elections",
			fmt.Sprintf("with --ttl %v, handlers may stop when etcd loses its leader", e.TTL),
			fmt.Sprintf("Omit --ttl for the default, set it to at least %v, or shorten etcd's --election-timeout.", needed))
	} else {
		e.report(inspect.OK, "elections",
			fmt.Sprintf("with a TTL of %v or more, handlers keep running when etcd loses its leader", needed), "")
	}

	neededForRestart := defaults.TTLForRestart(shortest)
	if granted >= neededForRestart || e.Private {
		return
	}

	if e.isSingleNode(ctx) {
		e.report(inspect.Note, "restarts",
			"etcd has one node, so handlers may stop when it restarts while other programs watch it",
			fmt.Sprintf("etcd waits for their watch streams before it exits. Run three nodes, or use --ttl %v.",
				neededForRestart))
	}
}

// isSingleNode reports whether etcd has a single node. It returns false behind a gRPC proxy, which lists itself with ID
// 0 instead of etcd's nodes.
func (e *examination) isSingleNode(ctx context.Context) bool {
	bounded, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	listed, err := e.Client.MemberList(bounded)
	if err != nil {
		return false
	}

	return len(listed.Members) == 1 && listed.Members[0].GetID() != 0
}
