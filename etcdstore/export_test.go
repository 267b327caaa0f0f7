package etcdstore

import (
	"github.com/tenure-go/tenure/internal/sdkstore"
)

// On returns a checkpoint store on a store of the test, with the gateway's methods for inspecting it.
func On(store *Store, options sdkstore.Options) Inspected {
	return Inspected{newCheckpointStore(store, options)}
}

// OnAsGateway is like [On], but the checkpoint store behaves as one behind the gateway.
func OnAsGateway(store *Store, options sdkstore.Options) Inspected {
	cs := On(store, options)
	cs.isGateway = true

	return cs
}

// Inspected is the result of [On].
type Inspected = gatewayStore
