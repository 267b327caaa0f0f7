package member

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// Run returns immediately unless [Start] started this process. In that case it runs a member or a caller until the
// process receives SIGTERM, and then exits.
func Run() {
	encoded := os.Getenv(configEnv)
	if encoded == "" {
		return
	}
	var config Config
	err := json.Unmarshal([]byte(encoded), &config)
	if err == nil {
		err = run(&config)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func run(config *Config) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	logging := zap.NewProductionConfig()
	logging.Sampling = nil // Log the messages of all partitions.
	if config.Quiet {
		logging.Level.SetLevel(zap.WarnLevel)
	}
	log, err := logging.Build()
	if err != nil {
		return fmt.Errorf("create a logger: %w", err)
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: config.Endpoints, Username: config.User, Password: config.User, Logger: zap.NewNop(),
		DialKeepAliveTime: config.TTL, DialKeepAliveTimeout: config.TTL,
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: 100 * time.Millisecond, Multiplier: backoff.DefaultConfig.Multiplier,
				Jitter: backoff.DefaultConfig.Jitter, MaxDelay: time.Second,
			},
			MinConnectTimeout: 5 * time.Second,
		})},
	})
	if err != nil {
		return fmt.Errorf("create a client: %w", err)
	}
	defer func() { err = errors.Join(err, client.Close()) }()
	reporter := newReporter(config.Quiet)
	defer reporter.flush()
	commands := make(chan string)
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			commands <- lines.Text()
		}
	}()
	return RunActor(ctx, config, &Env{
		Client: client, Logger: log, Now: Now, Clock: Now, Report: reporter.report, Commands: commands,
		Seed: rand.Uint64(),
	})
}
