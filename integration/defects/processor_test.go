//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// processors returns the defects in the Processor of package sdkadapter.
func processors() []Defect {
	const adapter, hubs = "etcdstore/sdkadapter", "integration/eventhubs"
	return []Defect{
		{"Processor: a drain does not wait until the program closes its client", []build.Edit{
			edit(adapter, "processor_clients.go", `client.storeUntil(run, client.closed, failures)`,
				`client.storeUntil(run, client.reading.Done(), failures)`),
		}, Finder{hubs, "TestProcessorChaos_DeploysRepeatNothing"}},
		{"Processor: a client returns events while the lease is in doubt", []build.Edit{
			edit(adapter, "processor_reader.go", `handler:  handler,`, `handler: context.WithoutCancel(handler),`),
		}, Finder{hubs, "TestNewProcessor_ReturnsNoEventsAfterTakeover"}},
		{"Processor: a link outranks the SDK's Processors of its group", []build.Edit{
			edit(adapter, "processor_reader.go", `r.run.HasNonMembers()`, `false`),
		}, Finder{hubs, "TestNewProcessor_ReadsAtLevelZeroBesideSDKProcessor"}},
	}
}
