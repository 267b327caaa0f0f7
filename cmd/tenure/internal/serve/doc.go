// Package serve provides a checkpoint store to the Processors of the Event Hubs SDKs, over two protocols: JSON-RPC for
// Tenure's own client packages (docs/serve-protocol.md), and the Blob storage API for unmodified programs
// (docs/blob-gateway.md).
//
// Both protocols are adapters for a [clientProcess], which represents one process that runs an SDK. It holds a lease
// and an [etcdstore.ProcessorStore] on that lease, as a Go program would. The store remembers which partitions the
// process has claimed, and rejects checkpoints for others. Closing the clientProcess revokes the lease, which releases
// its partitions.
//
//	JSON lines ──▶ rpcConnection ──▶ rpcClient ───┐
//	                                 (resume)     ├──▶ clientProcess ──▶ etcdstore.ProcessorStore, lease.Keeper
//	HTTP ────────▶ gateway ────────▶ blobClient ──┘    (excess)
//	                                 (offers)
//
// "Client" always means such a process. The JSON-RPC protocol calls the time from a client's hello until the end of
// its lease a session, which has nothing to do with the store's Session.
//
// The SDKs balance partitions themselves, in rounds: a Processor lists the ownerships, renews its own by claiming them
// again, and claims those that it considers expired. The only way to influence it is what a [listing] shows.
//
// On Blob storage, the SDKs keep each record as the metadata of an empty blob. The gateway implements the subset of the
// REST API that they use for this, see [parseBlobRequest]:
//
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/ownership/PARTITION     ownerid
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/checkpoint/PARTITION    sequencenumber, offset
package serve
