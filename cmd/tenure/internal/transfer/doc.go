// Package transfer reads and writes the files of "tenure checkpoint export" and "import". A file holds one checkpoint
// per line, as a JSON object:
//
//	{"group":"local/orders/billing","partition":"7","sequence_number":41,"offset":"8589934592","owner_id":"pod-2"}
//
// A checkpoint needs a sequence_number or an offset. As in the wire format, an absent value differs from 0 and from an
// empty string. For an event hub, however, an empty offset counts as absent, as do the placeholders that some clients
// write. owner_id and last_modified_time are informational.
package transfer
