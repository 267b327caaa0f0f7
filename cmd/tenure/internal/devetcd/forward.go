package devetcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
)

// Forward proxies the listener's connections to the server until ctx is canceled, and closes the listener. If the
// server exits, its connections are closed, and new ones reach the replacement that the session starts.
func (s *Session) Forward(ctx context.Context, listener net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Accept takes no context, but returns when the listener is closed.
	context.AfterFunc(ctx, func() { _ = listener.Close() })

	// If Accept fails, the open connections must be canceled before we wait for them.
	var open sync.WaitGroup
	defer open.Wait()
	defer cancel()

	for {
		client, err := listener.Accept()
		if ctx.Err() != nil {
			return nil
		}

		if err != nil {
			return fmt.Errorf("accept connections for the --dev etcd: %w", err)
		}

		open.Go(func() {
			server, err := (&net.Dialer{}).DialContext(ctx, "unix", s.folder.socket())
			if err != nil {
				// The client reconnects.
				_ = client.Close()
				return
			}

			join(ctx, client, server)
		})
	}
}

// join copies data in both directions until either connection closes or ctx is canceled.
func join(ctx context.Context, a, b net.Conn) {
	closeBoth := func() { _ = errors.Join(a.Close(), b.Close()) }
	stop := context.AfterFunc(ctx, closeBoth)
	defer stop()

	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		closeBoth()
	}

	var copies sync.WaitGroup
	copies.Go(func() { pipe(a, b) })
	copies.Go(func() { pipe(b, a) })
	copies.Wait()
}
