// Command services starts the services that the examples need, runs a Go program, and then stops the services:
//
//	go run ./integration/services ./examples/orders
//
// The services are etcd, the simulated hub with 20 events per second, and Postgres. They require Node 26 and Postgres
// 14 or later. The program finds their addresses in TENURE_ENDPOINTS, EVENTHUB_CONNECTION_STRING and DATABASE_URL. A
// service whose variable is already set is not started. Without a program, the services run until Ctrl-C. The program
// can belong to another module.
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

const eventsPerSecond = 20

func main() {
	log.SetFlags(0)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	status, err := run(os.Args[1:], signals)
	if err != nil {
		log.Fatal(err)
	}
	os.Exit(status)
}

// run returns the exit status of the program.
func run(args []string, signals <-chan os.Signal) (status int, err error) {
	var s services
	defer func() { err = errors.Join(err, s.stop()) }()
	var program string
	if len(args) > 0 { // Build first: the first build is slow, and the services should not be ready before the program.
		if program, err = s.build(args[0]); err != nil {
			return 0, err
		}
	}
	if err := s.start(); err != nil {
		return 0, err
	}
	s.print()
	if program == "" {
		<-signals
		return 0, nil
	}
	return s.run(program, args[1:], signals)
}

// services tracks the started services and their addresses.
type services struct {
	variables []string // NAME=VALUE
	stops     []func() error
}

func (s *services) start() error {
	for _, service := range []struct {
		variable, missing string
		start             func() (address string, err error)
	}{
		{"TENURE_ENDPOINTS", "the addresses of an etcd", s.startEtcd},
		{"EVENTHUB_CONNECTION_STRING", "the connection string of an event hub", s.startHub},
		{"DATABASE_URL", "the URL of a Postgres database", s.startPostgres},
	} {
		if os.Getenv(service.variable) != "" {
			continue
		}
		address, err := service.start()
		if err != nil {
			return fmt.Errorf("%w\nOr set %s to %s", err, service.variable, service.missing)
		}
		s.variables = append(s.variables, service.variable+"="+address)
	}
	return nil
}

func (s *services) startEtcd() (string, error) {
	dir, err := os.MkdirTemp("", "services-etcd-")
	if err != nil {
		return "", fmt.Errorf("create a folder for etcd: %w", err)
	}
	s.stops = append(s.stops, func() error { return os.RemoveAll(dir) })
	etcd, err := etcdtest.Launch(dir)
	if err != nil {
		return "", fmt.Errorf("start etcd: %w", err)
	}
	s.stops = append(s.stops, func() error {
		etcd.Close()
		return nil
	})
	return etcd.Clients[0].Addr().String(), nil
}

func (s *services) startHub() (string, error) {
	hub, err := hubsim.Launch(command{}, hubsim.Options{AppendRate: eventsPerSecond})
	if err != nil {
		return "", fmt.Errorf("start the simulated event hub: %w", err)
	}
	s.stops = append(s.stops, func() error {
		hub.Stop()
		return nil
	})
	return hub.HubConnectionString(), nil
}

func (s *services) startPostgres() (string, error) {
	server, err := pgtest.New()
	if err != nil {
		return "", fmt.Errorf("start Postgres: %w", err)
	}
	s.stops = append(s.stops, server.Close)
	return server.URL("postgres"), nil
}

func (s *services) stop() error {
	var errs []error
	for _, stop := range slices.Backward(s.stops) {
		errs = append(errs, stop())
	}
	return errors.Join(errs...)
}

// print tells the user how to connect from another terminal.
func (s *services) print() {
	if len(s.variables) == 0 {
		log.Print("All services are given by environment variables, so none was started.")
		return
	}
	log.Print("The services are ready. To use them in another terminal:\n\n")
	for _, variable := range s.variables {
		name, value, _ := strings.Cut(variable, "=")
		log.Printf("  export %s='%s'", name, value)
	}
	log.Print()
}

// build builds the Go program in a folder, which can belong to another module.
func (s *services) build(folder string) (program string, err error) {
	dir, err := os.MkdirTemp("", "services-program-")
	if err != nil {
		return "", fmt.Errorf("create a folder for the program: %w", err)
	}
	s.stops = append(s.stops, func() error { return os.RemoveAll(dir) })
	if folder, err = filepath.Abs(folder); err != nil {
		return "", fmt.Errorf("find the program: %w", err)
	}
	program = filepath.Join(dir, filepath.Base(folder)) // Members of a group show the name of their program.
	if out, err := exec.Command("go", "build", "-C", folder, "-o", program, ".").CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the program in %s: %w\n%s", folder, err, out)
	}
	return program, nil
}

// run runs a program until it exits, and returns its exit status.
func (s *services) run(program string, args []string, signals <-chan os.Signal) (status int, err error) {
	command := exec.Command(program, args...)
	command.Env = append(os.Environ(), s.variables...)
	command.Stdin, command.Stdout, command.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := command.Start(); err != nil {
		return 0, fmt.Errorf("start the program: %w", err)
	}
	go func() {
		for signal := range signals {
			if signal == syscall.SIGTERM { // The terminal sends Ctrl-C to the program too.
				_ = command.Process.Signal(signal)
			}
		}
	}()
	err = command.Wait()
	if _, exited := errors.AsType[*exec.ExitError](err); exited {
		err = nil // The program has printed its own error.
	}
	return max(command.ProcessState.ExitCode(), 0), err
}

// command is the [hubsim.Caller] of this command.
type command struct{}

func (command) Helper() {}

func (command) Logf(format string, args ...any) { log.Printf(format, args...) }

func (command) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }
