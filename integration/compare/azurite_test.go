package compare_test

import (
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/azurite"
)

// blobStorage is an Azurite with a container for checkpoints.
type blobStorage struct {
	connectionString string
	store            *checkpoints.BlobStore
}

func startAzurite(t *testing.T) *blobStorage {
	t.Helper()
	connectionString := azurite.Start(t).ConnectionString()

	client, err := container.NewClientFromConnectionString(connectionString, blobContainer, nil)
	require.NoError(t, err)
	_, err = client.Create(t.Context(), nil)
	require.NoError(t, err)

	store, err := checkpoints.NewBlobStore(client, nil)
	require.NoError(t, err)
	return &blobStorage{connectionString: connectionString, store: store}
}

// etags returns the ETag of each ownership of a consumer group, by partition.
func (s *blobStorage) etags(t *testing.T, hubConnectionString, group string) map[string]string {
	t.Helper()
	hub, err := azeventhubs.ParseConnectionString(hubConnectionString)
	require.NoError(t, err)

	listed, err := s.store.ListOwnership(t.Context(), hub.FullyQualifiedNamespace, *hub.EntityPath, group, nil)
	require.NoError(t, err)
	require.NotEmpty(t, listed)

	etags := make(map[string]string)
	for _, o := range listed {
		etags[o.PartitionID] = string(*o.ETag)
	}
	return etags
}
