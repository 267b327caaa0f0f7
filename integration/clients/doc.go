// Package clients tests the checkpoint stores in clients/ with Event Hubs' own clients for Python and JavaScript, each
// with its own "tenure serve". They need -tags integration, and fail if a runtime or a client is missing.
package clients
