// Package consumertest tests implementations of a consumer's stream, see [CheckStream] and docs/streams.md.
package consumertest
