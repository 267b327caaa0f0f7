package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

// Problems collects all mistakes in a command line, to report them together.
type Problems struct {
	// Given reports whether a flag was set. [Problems.Only] requires it.
	Given func(flag string) bool

	found []error
}

// Addf adds a problem. The format is that of [fmt.Errorf].
func (p *Problems) Addf(format string, values ...any) {
	p.found = append(p.found, fmt.Errorf(format, values...))
}

// Wantf adds a problem unless ok.
func (p *Problems) Wantf(ok bool, format string, values ...any) {
	if !ok {
		p.Addf(format, values...)
	}
}

// TTLDefault is the suffix of the usage text of --ttl.
const TTLDefault = " (default: 10s, or longer if etcd has a long election timeout)"

// TTL validates --ttl. Lease TTLs are whole seconds, and 0 selects the default.
func (p *Problems) TTL(ttl time.Duration) {
	p.Wantf(ttl >= 0 && ttl%time.Second == 0, "--ttl must be whole seconds, such as 2s, not %v", ttl)
}

// Only adds a problem for each of the flags that was set, because they would have no effect.
func (p *Problems) Only(purpose string, flags ...string) {
	for _, flag := range flags {
		p.Wantf(!p.Given(flag), "--%s is only %s", flag, purpose)
	}
}

// Err returns an error with all problems, or nil.
func (p *Problems) Err() error {
	if len(p.found) == 0 {
		return nil
	}

	list := strings.ReplaceAll(errors.Join(p.found...).Error(), "\n", "\n  ")
	return problem.Misuse("invalid settings:\n  "+list, "")
}
