// Package serve is the Blob gateway (docs/blob-gateway.md). It provides a checkpoint store to unmodified Processors of
// the Event Hubs SDKs, over the Blob storage API.
//
//	HTTP ──▶ gateway ──▶ blobClient ──▶ clientProcess ──▶ etcdstore.CheckpointStore, lease.Keeper
//
// A "client" is the process that runs an SDK. Its [clientProcess] holds a lease and an [etcdstore.CheckpointStore] on
// that lease, as a Go program would. The store remembers which partitions the process has claimed, and rejects
// checkpoints for others. Closing the clientProcess revokes the lease, which releases its partitions.
//
// The SDKs balance partitions themselves, in rounds: a Processor lists the ownerships, renews its own by claiming them
// again, and claims those that it considers expired. The only way to influence it is what a [listing] shows.
//
// A listing never waits for a change, because that would delay the program's shutdown. It does not offer the partitions
// of a hung owner: the gateway does not know the expiration interval, and would take them from an owner that is only
// slow.
//
// The program is not killed when the lease is lost. Each outage of etcd would restart the fleet, and the SDKs take
// partitions from running owners anyway.
//
// On Blob storage, the SDKs keep each record as the metadata of an empty blob. The gateway implements the subset of the
// REST API that they use for this, see [parseBlobRequest]:
//
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/ownership/PARTITION     ownerid
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/checkpoint/PARTITION    sequencenumber, offset
package serve
