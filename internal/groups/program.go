package groups

import (
	"cmp"
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// markProgram returns the operations that put [record.ControlProgram] together with the member's record.
func (p *Presence) markProgram() []clientv3.Op {
	// The group's kind already keeps "tenure consume" away from a job.
	if p.member.Command != "" || p.kind == Job {
		return nil
	}

	return []clientv3.Op{p.store.Session.Keys.MarkProgram(p.group, p.member.Program)}
}

// ReadProgram describes the first program other than "tenure consume" that has used a group. It returns "" if the
// group has no record of one.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) ReadProgram(ctx context.Context, group tenure.Group) (string, error) {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return "", err
	}
	defer leave()

	found, err := s.Session.Txn.Record(ctx, s.Session.Keys.Control(group, record.ControlProgram))
	if err != nil || found == nil {
		return "", err
	}

	// The key alone counts, even if its value is corrupt.
	program, _ := record.Decode[record.Program](found.Value)

	return cmp.Or(program.Name, "an unknown program"), nil
}
