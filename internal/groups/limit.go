package groups

// Limit names what keeps a consumer from handling the other keys of a partition while one key fails or is slow. It is
// public.
type Limit string

// The limits.
const (
	LimitBufferBytes Limit = "buffer_bytes" // the key fails, or is slow
	LimitReadAhead   Limit = "read_ahead"   // many keys fail
	LimitList        Limit = "list"         // the key fails
	LimitSkew        Limit = "skew"         // the key is slow
	LimitUndecodable Limit = "undecodable"  // the key is unknown
)

// Explain returns why all keys wait and what an operator can do, in the words that the log and the command share. The
// remedy never advises a retry, because the handler may have asked for a delay.
func (l Limit) Explain() (why, remedy string) {
	switch l {
	case LimitBufferBytes:
		return "the events behind failing or slow keys fill Options.BufferBytes",
			"fix what makes the key fail or lag, or raise Options.BufferBytes"
	case LimitReadAhead:
		return "twice as many keys as Options.ReadAhead are failing",
			"fix the failure, or raise Options.ReadAhead"
	case LimitList:
		return "the checkpoint's list of handled events has reached 64 KiB",
			"fix the failure, or let the handler store this key's events elsewhere and return nil"
	case LimitSkew:
		return "the checkpoint's list of handled events has exceeded 8 KiB, so a slow key's events fill Options.ReadAhead",
			"handle this key's events faster, or spread them over more keys"
	case LimitUndecodable:
		return "an event that cannot be decoded may have any key",
			"fix the decoding, or skip the event"
	}

	return "the consumer has reached a limit", "see its log"
}
