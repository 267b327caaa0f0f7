package serve

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// Clients take the case of metadata names from the headers. Go's HTTP client canonicalizes those, so neither the replay
// of .NET nor the comparison with Azurite can see it.
func TestResponse_MetadataNamesAreLowercase(t *testing.T) {
	t.Parallel()
	q := blobRequest{form: formGetBlobProperties}
	request := httptest.NewRequestWithContext(t.Context(), http.MethodHead, "/", http.NoBody)

	written := httptest.NewRecorder()
	q.response(request, []blob{checkpointBlob(tenure.Checkpoint{Position: event(9)})}).write(written)

	require.Contains(t, written.Header(), "x-ms-meta-sequencenumber")
	require.Contains(t, written.Header(), "x-ms-meta-offset")
}
