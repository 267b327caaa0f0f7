package serve

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/term"

	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
)

const unixPrefix = "unix:"

// Address configures where clients connect and how they authenticate.
type Address struct {
	// With a certificate, clients must use TLS. With a client CA, they must present a certificate signed by it. If that
	// file changes, the sessions of clients that it no longer covers end. For tokens, see [Options].Tokens.
	auth.Files

	// Listen is unix:PATH or HOST:PORT.
	Listen string
}

// Open returns a listener. It fails if other machines can reach the address, unless clients must use TLS and
// authenticate.
func (a Address) Open(ctx context.Context, log *zap.Logger) (net.Listener, error) {
	if path, unix := strings.CutPrefix(a.Listen, unixPrefix); unix {
		// Linux puts a name that starts with @ or NUL into its abstract namespace, where there are no permissions.
		if path == "" || strings.ContainsAny(path[:1], "@\x00") {
			return nil, fmt.Errorf("%q names no file, and every user of this machine could connect to such a socket; "+
				"give a file path, such as unix:/run/tenure/clients.sock or unix:./%s", a.Listen,
				cmp.Or(path, "clients.sock"))
		}

		if err := removeStaleSocket(ctx, path, log); err != nil {
			return nil, err
		}

		return listenUnix(path)
	}

	config, err := a.TLS(tls.RequireAndVerifyClientCert, log)
	if err != nil {
		return nil, err
	}

	var options net.ListenConfig
	listener, err := options.Listen(ctx, "tcp", a.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", a.Listen, err)
	}

	// Check the resolved address, because a host name can resolve to any address.
	address, _ := listener.Addr().(*net.TCPAddr)
	isProtected := config != nil && (a.ClientCA != "" || a.Tokens != "")
	if !address.IP.IsLoopback() && !isProtected {
		return nil, errors.Join(fmt.Errorf("other machines can reach %s: "+
			"it needs a TLS certificate, and a client CA or tokens", listener.Addr()), listener.Close())
	}

	if config != nil {
		listener = tlsListener{Listener: tls.NewListener(listener, config), config: config}
	}

	return listener, nil
}

// tlsListener keeps its configuration, so that established connections can be verified again.
type tlsListener struct {
	net.Listener

	config *tls.Config
}

// listenUnix listens on a Unix socket that only this process's user can connect to.
func listenUnix(path string) (net.Listener, error) {
	// A later chmod would leave a window in which other users can connect.
	before := syscall.Umask(0o177)
	defer syscall.Umask(before)

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}

	// If our socket file is deleted and another process listens on the same path, Close would remove that process's file.
	// So remember which file is ours.
	listener.SetUnlinkOnClose(false)

	created, err := os.Lstat(path)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("listen on %s: %w", path, err), listener.Close())
	}

	return &unixListener{Listener: listener, path: path, created: created}, nil
}

// unixListener removes its socket file when it is closed, unless another file has replaced it.
type unixListener struct {
	net.Listener

	path    string
	created os.FileInfo
	removed sync.Once // After the first Close, another file can get the same inode.
}

func (l *unixListener) Close() error {
	l.removed.Do(func() {
		if found, err := os.Lstat(l.path); err == nil && os.SameFile(found, l.created) {
			// If this fails, the next process removes the file.
			_ = os.Remove(l.path)
		}
	})

	return l.Listener.Close() //nolint:wrapcheck // It names the path.
}

// removeStaleSocket removes a socket file that a dead process left behind.
func removeStaleSocket(ctx context.Context, path string, log *zap.Logger) error {
	info, err := os.Lstat(path)
	switch {
	case err != nil:
		return nil //nolint:nilerr // The file does not exist, or listening will report the error.
	case info.Mode()&os.ModeSocket == 0:
		return fmt.Errorf("%s exists and is not a socket", path)
	}

	// Only a refused connection proves that no process is listening.
	dialer := net.Dialer{Timeout: time.Second}
	conn, err := dialer.DialContext(ctx, "unix", path)
	switch {
	case err == nil:
		return errors.Join(fmt.Errorf("another process is listening on %s", path), conn.Close())
	case errors.Is(err, syscall.ECONNREFUSED):
		log.Info("deleting a stale socket", zap.String("file", path))
		return os.Remove(path) //nolint:wrapcheck // It names the path.
	}

	// Listening will report the error.
	return nil
}

// stdio is a connection over standard input and output.
type stdio struct {
	*os.File // standard input

	out *os.File
}

// Stdio returns a connection to the parent process over standard input and output, which must be pipes or sockets.
func Stdio() (Conn, error) { //nolint:ireturn // Callers only need the interface.
	const in, out = 0, 1
	if term.IsTerminal(in) {
		return nil, errors.New("standard input is a terminal")
	}

	for _, fd := range []int{in, out} {
		// Deadlines need non-blocking files.
		if err := syscall.SetNonblock(fd, true); err != nil {
			return nil, fmt.Errorf("prepare standard input and output: %w", err)
		}
	}

	return stdio{File: os.NewFile(in, "stdin"), out: os.NewFile(out, "stdout")}, nil
}

func (s stdio) Write(text []byte) (int, error) { return s.out.Write(text) } //nolint:wrapcheck // Callers compare it.

func (s stdio) Close() error { return errors.Join(s.File.Close(), s.out.Close()) }

func (s stdio) SetWriteDeadline(t time.Time) error { return s.out.SetWriteDeadline(t) } //nolint:wrapcheck // As above.
