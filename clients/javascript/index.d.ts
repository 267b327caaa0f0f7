import type { ConnectionOptions } from "node:tls";

// The next two interfaces mirror the ones in @azure/event-hubs. An import would fail if npm has linked this package from
// a directory, because it would be resolved there instead of in the program's node_modules.

export interface PartitionOwnership {
  fullyQualifiedNamespace: string;
  eventHubName: string;
  consumerGroup: string;
  partitionId: string;
  ownerId: string;
  lastModifiedTimeInMs?: number;
  etag?: string;
}

export interface Checkpoint {
  fullyQualifiedNamespace: string;
  eventHubName: string;
  consumerGroup: string;
  partitionId: string;
  sequenceNumber: number;
  /** A number in version 5 of @azure/event-hubs, and a string in version 6. */
  offset: any;
}

export interface TenureCheckpointStoreOptions {
  /** etcd's client URLs, as an array or comma-separated. Defaults to the environment variable TENURE_ENDPOINTS. */
  endpoints?: string | string[];
  /** The tenure command. Defaults to the environment variable TENURE_COMMAND, or to "tenure" in PATH. */
  command?: string;
  /** Additional arguments for `tenure serve`, such as ["--prefix", "/orders/v1"]. Defaults to none. */
  args?: string[];
  /** The address of a running service, as HOST:PORT or unix:PATH. By default, the store starts a service. */
  address?: string;
  /** TLS options for `address`: its CA, and a client certificate if the service requires one. Defaults to no TLS. */
  tls?: ConnectionOptions;
  /** The token, if the service requires one. A function is called for each connection, so the token can change. */
  token?: string | (() => string | Promise<string>);
  /** The namespace to use in etcd. Defaults to the host that the client connects to. */
  namespace?: string;
  /** The timeout of a call in milliseconds. Defaults to 10,000. */
  timeout?: number;
  /** If the event loop is blocked for this many milliseconds, the process loses its partitions. Defaults to 30,000. */
  sessionTimeout?: number;
}

/** A CheckpointStore for @azure/event-hubs that stores ownerships and checkpoints in etcd, through `tenure serve`. */
export class TenureCheckpointStore {
  /** Throws a TenureError if the command does not exist. */
  constructor(options?: TenureCheckpointStoreOptions);
  listOwnership(
    fullyQualifiedNamespace: string,
    eventHubName: string,
    consumerGroup: string,
  ): Promise<PartitionOwnership[]>;
  claimOwnership(partitionOwnership: PartitionOwnership[]): Promise<PartitionOwnership[]>;
  listCheckpoints(
    fullyQualifiedNamespace: string,
    eventHubName: string,
    consumerGroup: string,
  ): Promise<Checkpoint[]>;
  updateCheckpoint(checkpoint: Checkpoint): Promise<void>;
  /** Releases all partitions and ends the session. Exiting the process has the same effect. */
  close(): Promise<void>;
}

/** Thrown when a call to the store fails. */
export class TenureError extends Error {
  /** An error name from docs/serve-protocol.md, or "no_service". */
  readonly code: string;
  /** Whether a retry can succeed. */
  readonly transient: boolean;
}

/** Thrown when another consumer owns the partition, or has owned it in the meantime. The checkpoint was not written. */
export class OwnershipLostError extends TenureError {}
