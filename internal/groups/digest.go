package groups

import (
	"crypto/sha256"
	"encoding/hex"
)

// DigestPartitions returns a digest of a sorted list of partition ids without duplicates. Different lists practically
// never have the same digest. If the list is not sorted, it returns "".
func DigestPartitions(ids []string) string {
	const enough = 4 << 10 // bytes at a time, because there may be 100,000 ids
	digest := sha256.New()
	text := make([]byte, 0, 2*enough)
	for i, id := range ids {
		if i > 0 {
			if ids[i-1] >= id {
				return ""
			}

			// No id contains this byte, because ids are UTF-8.
			text = append(text, 0xff)
		}

		text = append(text, id...)
		if len(text) >= enough {
			// Writing to a hash never fails.
			_, _ = digest.Write(text)
			text = text[:0]
		}
	}

	_, _ = digest.Write(text)
	return hex.EncodeToString(digest.Sum(nil)[:8])
}
