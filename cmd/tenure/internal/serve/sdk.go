package serve

import (
	"strings"
	"time"
)

// sdk describes the habits of an Event Hubs SDK that the Blob gateway depends on. They are undocumented: see
// docs/blob-gateway.md for how each is known.
type sdk struct {
	language string

	// abandonLimit is at least three of the SDK's default rounds. .NET may renew only in every other round.
	abandonLimit time.Duration

	// openingTime is set for an SDK that keeps balancing while it opens a partition, and starts a second reader if it
	// wins the partition again meanwhile. It is shorter than the SDK's default round, so it delays nothing by default.
	openingTime time.Duration

	// takesOffers means that the SDK claims whatever is listed as its own, and reads it only if the claim succeeds.
	// JavaScript and Java would ignore an offer, and .NET would read the partition even if it lost the claim.
	takesOffers bool

	// startsWithoutOffset means that the SDK can start at a sequence number, and may write checkpoints without an offset.
	startsWithoutOffset bool

	// probesCheckpoints means that the SDK reads a single checkpoint only to see if it exists, not to start a reader.
	probesCheckpoints bool
}

// sdkOf identifies an SDK by the User-Agent of its storage client. An unknown one gets the cautious choices.
func sdkOf(userAgent string) sdk {
	const short, long = 45 * time.Second, 2 * time.Minute
	is := func(name string) bool { return strings.Contains(userAgent, "azsdk-"+name+"-") }
	switch {
	case is("go"):
		return sdk{language: "Go", abandonLimit: short, takesOffers: true}
	case is("python"):
		return sdk{language: "Python", abandonLimit: short, takesOffers: true}
	case is("js"):
		return sdk{language: "JavaScript", abandonLimit: short}
	case is("java"):
		return sdk{
			language: "Java", abandonLimit: long, openingTime: 20 * time.Second,
			startsWithoutOffset: true, probesCheckpoints: true,
		}
	case is("net"):
		return sdk{language: ".NET", abandonLimit: long, startsWithoutOffset: true}
	}
	return sdk{abandonLimit: long}
}
