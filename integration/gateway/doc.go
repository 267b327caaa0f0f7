// Package gateway tests the Blob gateway of "tenure serve" with the Event Hubs SDKs for Java, Go, Python and JavaScript
// and their unmodified blob checkpoint stores. The tests need the build tag sdks, a JDK with Maven, Node and Python.
// "make test-sdks" runs them.
//
// The consumers in testdata do not know about Tenure, and all behave alike. They read these variables:
//
//	EVENTHUB_CONNECTION_STRING        the event hub
//	AZURE_STORAGE_CONNECTION_STRING   the storage account, set by the gateway
//	START                             "earliest", or "latest" for the SDK's default
//	HOLD                              a file; while it exists, handlers wait between an event and its checkpoint
//
// They balance every 2 s, and consider an ownership expired only after an hour, so every takeover in a test is due to
// the gateway. They write a checkpoint after each event, and let the handler fail if that fails. SIGTERM stops them.
// They print JSON lines:
//
//	{"kind": "started", "pid": 123}
//	{"kind": "handled", "partition": "0", "n": 7}
//	{"kind": "holding", "partition": "0", "n": 7}
//	{"kind": "checkpointed", "partition": "0", "n": 7}
//	{"kind": "rejected", "partition": "0", "n": 7, "status": 412}
//
// The Spring application differs: it is started with the command in docs/blob-gateway.md, and ignores START and HOLD.
package gateway
