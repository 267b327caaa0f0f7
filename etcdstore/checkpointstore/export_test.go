package checkpointstore

import "github.com/tenure-go/tenure/etcdstore"

// On returns a checkpoint store that uses a store of the test.
func On(store *etcdstore.Store, options *Options) *CheckpointStore {
	if options == nil {
		options = &Options{}
	}
	return newStore(store, options)
}
