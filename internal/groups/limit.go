package groups

// Limit names what keeps a consumer from handling the other keys of a partition while one key fails. It is public.
type Limit string

// The limits.
const (
	LimitBufferBytes Limit = "buffer_bytes"
	LimitReadAhead   Limit = "read_ahead"
	LimitList        Limit = "list"
	LimitUndecodable Limit = "undecodable"
)

// Explain returns why all keys wait and what an operator can do, in the words that the log and the command share. The
// remedy never advises a retry, because the handler may have asked for a delay.
func (l Limit) Explain() (why, remedy string) {
	switch l {
	case LimitBufferBytes:
		return "the events behind failing keys fill Options.BufferBytes",
			"fix the failure, or raise Options.BufferBytes"
	case LimitReadAhead:
		return "twice as many keys as Options.ReadAhead are failing",
			"fix the failure, or raise Options.ReadAhead"
	case LimitList:
		return "the checkpoint's list of handled events has reached 64 KiB",
			"fix the failure, or let the handler store this key's events elsewhere and return nil"
	case LimitUndecodable:
		return "an event that cannot be decoded may have any key",
			"fix the failure, or skip the failing event"
	}

	return "the consumer has reached a limit", "see its log"
}
