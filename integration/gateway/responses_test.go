//go:build integration

package gateway

import (
	"testing"

	"github.com/tenure-go/tenure/integration/internal/azurite"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// These are the deliberate differences between the responses of Azurite and the gateway.
var (
	// Fencing: a process cannot write the checkpoint of another one's partition, or release that partition.
	fenced = difference{"200", "412 ConditionNotMet"}

	// Refused claims: every SDK takes 412 for a lost claim, whereas after most other errors, Python reads the partition.
	// A claim without a condition, or for any etag, would overwrite any owner.
	lostFirstClaim     = difference{"409 BlobAlreadyExists", "412 ConditionNotMet"}
	unconditionalClaim = difference{"201", "412 ConditionNotMet"}
	claimForAnyETag    = difference{"200", "412 ConditionNotMet"}

	// An ownership is deleted when it is released or its lease ends, whereas a blob would remain. So it is not listed,
	// and a claim with its last etag must win, which the gateway cannot tell from a blob that has never existed.
	releasedIsUnlisted = difference{azurite: "Blobs/Blob[2]"}
	claimOfMissingBlob = difference{"412 ConditionNotMet", "200"}

	// For the same reason, each ownership exists for HEAD, which does not read it: Java takes over only blobs that exist.
	ownershipAlwaysExists = difference{"404 BlobNotFound", "200"}
	ownerIsOnlyListed     = difference{azurite: "X-Ms-Meta-Ownerid"}

	// Steered listings: Go and Python are offered partitions as their own. A listing is steered as a whole, so it has
	// one page. A checkpoint is listed with a sequence number even if it has none, or most SDKs could list no checkpoint.
	offered      = difference{gateway: "Blobs/Blob[2]"}
	singlePage   = difference{gateway: "Blobs/Blob[2]"}
	listedNumber = difference{gateway: "Blobs/Blob/Metadata/sequencenumber"}

	// Setting the metadata of a missing blob creates it. After a 404, the SDKs would do that in a second request.
	createdByMetadata = difference{"404 BlobNotFound", "200"}

	// The SDKs spell a group's names in different cases, and must share its records.
	caseIsIgnored = difference{"404 BlobNotFound", "200"}

	// Authentication: this is the code that Azure documents for a wrong signature.
	wrongSignature = difference{"403 AuthorizationFailure", "403 AuthenticationFailed"}

	// The rest are the exceptions in docs/blob-gateway/guarantees.md. Containers are not stored.
	containerAlwaysExists = difference{"404 ContainerNotFound", "200"}
	containerIsAlwaysNew  = difference{"409 ContainerAlreadyExists", "201"}
	containerIsUnlisted   = difference{azurite: "Containers/Container"}

	// Neither are other blobs, including .NET's probe. Only a group's ownerships or its checkpoints can be listed.
	unsupportedCreation = difference{"201", "400 UnsupportedOperation"}
	unsupportedDeletion = difference{"202", "400 UnsupportedOperation"}
	unsupported         = difference{"200", "400 UnsupportedOperation"}
	probeIsNotStored    = difference{"200", "404 BlobNotFound"}
	probeIsAlwaysThere  = difference{"404 BlobNotFound", "202"}
	otherPrefixIsEmpty  = difference{azurite: "Blobs/Blob"}

	// A listing is flat, and has no later page at which to continue.
	delimiterIsIgnored = difference{"Blobs/BlobPrefix", "Blobs/Blob, Blobs/Blob[2]"}
	markerIsIgnored    = difference{gateway: "Blobs/Blob, Blobs/Blob[2]"}

	// A checkpoint is a valid position, without other fields or placeholders. It has no etag.
	onlyPositionIsKept    = difference{azurite: "X-Ms-Meta-Clientidentifier, X-Ms-Meta-Offset"}
	invalidPosition       = difference{"200", "400 InvalidMetadata"}
	readsAreUnconditional = difference{"412 ConditionNotMet", "200"}
)

const (
	containerURI = "/checkpoints?restype=container"
	listURI      = containerURI + "&comp=list&include=metadata&prefix="

	asBlockBlob = "x-ms-blob-type: BlockBlob"
	ifAbsent    = "If-None-Match: *"
	ifUnchanged = "If-Match: " + currentETag
	ifOutdated  = `If-Match: "0x1"`
	forAnn      = "x-ms-meta-ownerid: ann"
	forBob      = "x-ms-meta-ownerid: bob"
	forNoOwner  = "x-ms-meta-ownerid: "
	atNumber    = "x-ms-meta-sequencenumber: 9"
	atOffset    = "x-ms-meta-offset: 900"
)

// A difference that no tested client minds can still stop another one: .NET could not start because of a content type.
// So each request that the gateway accepts, and each ordinary failure, must get the same status, error code, content
// type, names of headers and XML elements as on Azurite, apart from the differences above.
func TestResponses_MatchAzurite(t *testing.T) {
	t.Parallel()

	blobs := account{connection: azurite.Start(t).ConnectionString(), etags: make(map[string]string)}
	etcd := etcdtest.Start(t)
	etags := make(map[string]string)
	ann := startTwin(t, blobs, etcd, etags)
	bob := startTwin(t, blobs, etcd, etags)

	// The first step creates the container. Each of the others has its own consumer group.
	compareContainers(ann)
	compareOtherBlobs(ann)
	compareClaims(ann, bob)
	compareCheckpoints(ann, bob)
	compareListings(ann)
	compareAuthentication(ann)
}

func compareContainers(ann twin) {
	// The account is empty.
	ann.same(200, "GET /?comp=list&maxresults=1")
	ann.same(200, "GET ?comp=list&prefix=check")
	ann.differs(containerAlwaysExists, "GET "+containerURI)
	ann.differs(containerAlwaysExists, "GET "+listURI+"ns/hub/group/ownership/")

	// A program creates its container, and checks it.
	ann.same(201, "PUT "+containerURI)
	ann.same(200, "GET "+containerURI)
	ann.same(200, "HEAD "+containerURI)
	ann.same(200, "GET "+containerURI+"&comp=list")
	ann.differs(containerIsAlwaysNew, "PUT "+containerURI)
	ann.differs(containerIsUnlisted, "GET /?comp=list")
	ann.differs(unsupported, "GET /?restype=service&comp=properties")
}

func compareOtherBlobs(ann twin) {
	// .NET checks its permissions.
	const probe = "/checkpoints/EventProcessorPermissionCheck/0123"
	ann.same(201, "PUT "+probe, asBlockBlob, "x-ms-meta-name: probe")
	ann.same(200, "PUT "+probe+"?comp=metadata", "x-ms-meta-name: probe")
	ann.differs(probeIsNotStored, "HEAD "+probe)
	ann.same(202, "DELETE "+probe)
	ann.differs(probeIsAlwaysThere, "DELETE "+probe)

	// Clients look for checkpoints in the legacy layout.
	const legacy = "/checkpoints/ns/hub/legacy/0"
	ann.same(404, "HEAD "+legacy)
	ann.same(404, "GET "+legacy, "x-ms-range: bytes=0-268435455")
	ann.same(200, "GET "+listURI+"ns/hub/legacy/")

	// Older ones write and lease such blobs.
	ann.differs(unsupportedCreation, "PUT "+legacy, asBlockBlob)
	ann.differs(unsupportedCreation, "PUT "+legacy+"?comp=lease", "x-ms-lease-action: acquire", "x-ms-lease-duration: 15")
}

func compareClaims(ann, bob twin) {
	const (
		list      = "GET " + listURI + "ns/hub/claims/ownership/"
		ownership = "/checkpoints/ns/hub/claims/ownership/"
		renew     = "PUT " + ownership + "0?comp=metadata"
	)

	// Ann claims two partitions, and renews one.
	ann.same(200, list)
	ann.differs(ownershipAlwaysExists, "HEAD "+ownership+"0")
	ann.same(201, "PUT "+ownership+"0", asBlockBlob, forAnn, ifAbsent)
	ann.same(201, "PUT "+ownership+"1?timeout=30", asBlockBlob, forAnn)
	ann.same(200, renew, forAnn, ifUnchanged)
	ann.same(201, "PUT "+ownership+"0", asBlockBlob, forAnn, ifUnchanged)

	// Bob looks at them.
	bob.same(200, list)
	bob.differs(ownerIsOnlyListed, "HEAD "+ownership+"0")
	bob.differs(unsupported, "GET "+ownership+"0")

	// He loses twice, and then steals a partition.
	bob.differs(lostFirstClaim, "PUT "+ownership+"0", asBlockBlob, forBob, ifAbsent)
	bob.same(412, renew, forBob, ifOutdated)
	bob.same(200, renew, forBob, ifUnchanged)

	// Only he can release it.
	ann.same(412, renew, forNoOwner, ifOutdated)
	ann.differs(fenced, renew, forNoOwner, ifUnchanged)
	bob.same(200, renew, forNoOwner, ifUnchanged)
	ann.differs(releasedIsUnlisted, list)
	ann.same(200, renew, forAnn, ifUnchanged)

	// Other claims have no condition, or no blob.
	bob.differs(unconditionalClaim, "PUT "+ownership+"1", asBlockBlob, forBob)
	bob.differs(claimForAnyETag, "PUT "+ownership+"1?comp=metadata", forBob, "If-Match: *")
	bob.differs(createdByMetadata, "PUT "+ownership+"2?comp=metadata", forBob)
	bob.differs(claimOfMissingBlob, "PUT "+ownership+"3?comp=metadata", forBob, ifOutdated)
}

func compareCheckpoints(ann, bob twin) {
	const (
		list       = "GET " + listURI + "ns/hub/positions/checkpoint/"
		checkpoint = "/checkpoints/ns/hub/positions/checkpoint/0"
		metadata   = checkpoint + "?comp=metadata"
	)

	readInAllWays := func(status int) {
		ann.t.Helper()
		ann.same(200, list)
		for _, request := range []string{"HEAD " + checkpoint, "GET " + checkpoint, "HEAD " + metadata, "GET " + metadata} {
			ann.same(status, request)
		}
	}

	// Ann opens a new partition.
	ann.same(201, "PUT /checkpoints/ns/hub/positions/ownership/0", asBlockBlob, forAnn, ifAbsent)
	readInAllWays(404)

	// She writes its checkpoint, and reads it back.
	ann.differs(createdByMetadata, "PUT "+metadata, atNumber, atOffset)
	ann.same(201, "PUT "+checkpoint, asBlockBlob, atNumber, atOffset)
	ann.same(200, "PUT "+metadata, atNumber, atOffset)
	readInAllWays(200)
	ann.same(416, "GET "+checkpoint, "x-ms-range: bytes=0-268435455")
	ann.differs(caseIsIgnored, "HEAD /checkpoints/ns/hub/Positions/checkpoint/0")
	ann.differs(readsAreUnconditional, "HEAD "+checkpoint, ifOutdated)

	// Her next checkpoints lack a field.
	ann.same(200, "PUT "+metadata, atNumber)
	readInAllWays(200)
	ann.same(200, "PUT "+metadata, atOffset)
	ann.same(200, "HEAD "+checkpoint)
	ann.differs(listedNumber, list)

	// This is what .NET 5.11 writes.
	ann.same(200, "PUT "+metadata, atNumber, "x-ms-meta-offset: no offset", "x-ms-meta-clientidentifier: ann")
	ann.differs(onlyPositionIsKept, "HEAD "+checkpoint)

	// The gateway refuses these.
	bob.differs(fenced, "PUT "+metadata, atNumber, atOffset)
	ann.differs(invalidPosition, "PUT "+metadata, "x-ms-meta-sequencenumber: nine")
	ann.differs(unsupported, "PUT "+metadata, atNumber, ifUnchanged)
	ann.differs(unsupportedDeletion, "DELETE "+checkpoint)
}

func compareListings(ann twin) {
	const (
		group    = "ns/hub/listings/"
		asPython = "User-Agent: azsdk-python-storage-blob"
	)

	// The group gets two checkpoints.
	ann.same(201, "PUT /checkpoints/"+group+"checkpoint/0", asBlockBlob, atNumber, atOffset)
	ann.differs(otherPrefixIsEmpty, "GET "+listURI+group)
	ann.same(201, "PUT /checkpoints/"+group+"checkpoint/1", asBlockBlob, atNumber, atOffset)

	// A listing has various parameters.
	ann.same(200, "GET "+listURI+group+"checkpoint")
	ann.same(200, "GET "+listURI+group+"checkpoint/1")
	ann.same(200, "GET "+listURI+group+"checkpoint/&delimiter=/&maxresults=100")
	ann.same(200, "GET "+containerURI+"&comp=list&prefix="+group+"checkpoint/")
	ann.differs(delimiterIsIgnored, "GET "+listURI+group+"checkpoint&delimiter=/")
	ann.differs(markerIsIgnored, "GET "+listURI+group+"checkpoint/&marker=z")
	ann.differs(singlePage, "GET "+listURI+group+"checkpoint/&maxresults=1")

	// Python claims one of the two partitions.
	ann.same(201, "PUT /checkpoints/"+group+"ownership/0", asBlockBlob, forAnn, ifAbsent, asPython)
	ann.differs(offered, "GET "+listURI+group+"ownership/", asPython)
}

func compareAuthentication(ann twin) {
	for _, method := range []string{"GET", "HEAD", "PUT"} {
		ann.same(200, "GET "+containerURI)

		// The first refusal closes the connection. The gateway refuses a new one before its HTTP server sees it.
		for range 2 {
			ann.withWrongKey().differs(wrongSignature, method+" "+containerURI)
		}
	}
}
