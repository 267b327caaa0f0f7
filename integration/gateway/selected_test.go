//go:build integration && !sdks

package gateway

// selectedClients are those of "make ci", which has no JDK.
var selectedClients = []client{python, pythonAsyncio, javascript}
