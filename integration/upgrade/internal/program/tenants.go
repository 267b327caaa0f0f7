package program

import (
	"context"
	"os"
	"strings"

	"github.com/tenure-go/tenure/balancer"
)

// NoPosition is the number at which a tenant without a checkpoint starts.
const NoPosition = -1

// runTenants runs a handler for each tenant of the list.
func (p *program) runTenants(ctx context.Context) error {
	options := p.options()
	member, err := balancer.New(p.etcd, p.group, p.listTenants, p.serveTenant, &options)
	if err != nil {
		return err
	}

	return member.Run(ctx)
}

func (p *program) listTenants(context.Context) ([]string, error) {
	text, err := os.ReadFile(p.list)
	return strings.Fields(string(text)), err
}

// serveTenant advances the tenant's position by one, and runs until it is stopped.
func (p *program) serveTenant(ctx context.Context, tenant *balancer.Partition) error {
	position := int64(NoPosition)
	if tenant.Position().HasSequenceNumber() {
		position = tenant.Position().SequenceNumber()
	}

	p.say(Starts, tenant.ID(), position, 0)
	tenant.Mark(at(position + 1))

	<-ctx.Done()
	p.say(Stops, tenant.ID(), position+1, 0)

	return nil
}
