//go:build integration && sdks

package gateway

// selectedClients are those of "make test-sdks".
var selectedClients = []client{java, golang, python, pythonAsyncio, javascript}
