//go:build integration

package eventhubs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/member"
)

const (
	keysEnv = "TENURE_TEST_KEYS" // a folder with a file for each key that fails now
	allKeys = 200

	// ttl is the key consumer's. It is short, so that a pause lets the lease expire.
	ttl = 2 * time.Second
)

func keyOf(event int64) string { return strconv.FormatInt(event*7919%allKeys, 10) }

// runKeyConsumer is a program that handles 16 keys of each partition at a time. It prints each event that it handles,
// and when.
func runKeyConsumer(failing string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","), Logger: zap.NewNop(),
	})
	if err != nil {
		return fmt.Errorf("connect to etcd: %w", err)
	}
	defer func() { _ = etcd.Close() }()
	stream, err := eventhubs.FromConnectionString(os.Getenv("EVENTHUB_CONNECTION_STRING"), "",
		azeventhubs.DefaultConsumerGroup,
		&eventhubs.Options{Key: func(event *azeventhubs.ReceivedEventData) string { return keyOf(event.SequenceNumber) }})
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }()
	c, err := consumer.New(etcd, stream, consumer.Each(func(ctx context.Context, event eventhubs.Event) error {
		if _, err := os.Stat(filepath.Join(failing, event.Key)); err == nil {
			return errors.New("this customer's address is unknown")
		}
		now := member.Now() // before the check, since the process may be paused after it
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		fmt.Println(int64(now), event.Partition.ID, event.Value.SequenceNumber)
		return nil
	}), &consumer.Options{
		OwnerID: os.Getenv("OWNER"), LeaseTTL: ttl,
		Concurrency:     16,
		CheckpointCount: 1000, // which limits what a crash repeats
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}
