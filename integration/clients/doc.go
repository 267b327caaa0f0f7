// Package clients tests the checkpoint stores in clients/ with the Event Hubs SDKs for Python and JavaScript, which it
// installs with pip and npm. The tests need the build tag integration, and the slowest ones also sdks.
package clients
