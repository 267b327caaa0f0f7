// Package serve provides a checkpoint store to the Processors of the Event Hubs SDKs, over two protocols: JSON-RPC for
// Tenure's own client packages (docs/serve-protocol.md), and the Blob storage API for unmodified programs
// (docs/blob-gateway.md).
//
// Both protocols are adapters for the same [client], which represents one client process. It holds a lease and a
// [etcdstore.ProcessorStore] on that lease, as a Go program would. The store remembers which partitions the process has
// claimed, and rejects checkpoints for others. Closing the client revokes the lease, which releases its partitions.
//
//	JSON lines ──▶ session ──▶ rpcClient ───┐
//	                           (resume)     ├──▶ client ──▶ etcdstore.ProcessorStore, lease.Keeper
//	HTTP ────────▶ gateway ──▶ blobClient ──┘    (excess)
//	                           (offers)
//
// The SDKs balance partitions themselves, in rounds: a Processor lists the ownerships, renews its own, and claims those
// that it considers expired. The only way to influence it is what a [listing] shows.
//
// On Blob storage, the SDKs keep each record as the metadata of an empty blob. The gateway implements the subset of the
// REST API that they use for this, see [parseBlobRequest]:
//
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/ownership/PARTITION     ownerid
//	/ACCOUNT/CONTAINER/NAMESPACE/HUB/GROUP/checkpoint/PARTITION    sequencenumber, offset
package serve
