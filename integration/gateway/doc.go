// Package gateway tests the Blob gateway of "tenure serve" with the Event Hubs SDKs for Java, Go, Python and JavaScript
// and their unmodified blob checkpoint stores. With the build tag integration, as in "make ci", the main scenarios run
// with Python and JavaScript. "make test-sdks" adds the tag sdks for the other clients and tests, which also need a JDK
// with Maven.
//
// Blob storage is the specification. The tests in parity_test.go and takeover_test.go therefore run each program both
// on Azurite and on the gateway, in subtests with these names. responses_test.go compares their responses to single
// requests.
//
// The consumers in testdata do not know about Tenure, and all behave alike. They read these variables:
//
//	EVENTHUB_CONNECTION_STRING        the event hub
//	AZURE_STORAGE_CONNECTION_STRING   the storage account, set by the gateway
//	START                             "earliest", or "latest" for the SDK's default
//	INTERVAL                          seconds between two rounds of balancing
//	EXPIRATION                        seconds after which an ownership is considered expired
//	HOLD                              a file; while it exists, handlers wait between an event and its checkpoint
//	ONE_PER_ROUND                     if set, Java uses the strategy BALANCED
//
// Unless a test says otherwise, rounds take 2 s and ownerships expire after an hour, so a takeover is due to the
// gateway. The consumers write a checkpoint after each event, and let the handler fail if that fails. SIGTERM stops
// them. They print JSON lines:
//
//	{"kind": "started", "pid": 123}
//	{"kind": "opened", "partition": "0"}
//	{"kind": "handled", "partition": "0", "n": 7}
//	{"kind": "holding", "partition": "0", "n": 7}
//	{"kind": "checkpointed", "partition": "0", "n": 7}
//	{"kind": "rejected", "partition": "0", "n": 7, "status": 412}
//	{"kind": "closed", "partition": "0"}
//
// Beside each consumer is a file of usages, which vary it as the SDKs' samples do. Some print more:
//
//	{"kind": "health", "ages": [0.4, 1.2]}                seconds since each listed ownership was modified
//	{"kind": "lag", "partition": "0", "n": 7, "lag": 3}   a listed checkpoint, and the number of events after it
//	{"kind": "opened", "partition": "0", "client": 2}     which of the process's clients opens or closes a partition
//	{"kind": "expired", "owner": "a"}                     a listing shows an ownership of that owner as expired
//	{"kind": "ready"}                                     the process will connect when it receives SIGUSR1
//	{"kind": "stopped"}                                   the processor has stopped, and is about to start again
//
// The programs for Spring and Camel differ: they follow the recipes in docs/blob-gateway, and ignore START, INTERVAL
// and EXPIRATION. Spring also ignores HOLD.
package gateway
