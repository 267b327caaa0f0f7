package serve

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
)

// linkCloseTime is how long an alerted member gets to close its link. It needs a few round trips to etcd, and no record
// shows that it is done. A longer wait would add up, because a greedy client may steal a hundred partitions in turn.
const linkCloseTime = 200 * time.Millisecond

// stopMember tells a member that the client has stolen a partition from it, and gives it time to close its link.
//
// Event Hubs refuses the client's link while the member's is open, because that has a higher owner level. JavaScript
// and Java would then leave the partition unread until their ownership has expired, and Python would give it back. By
// itself, the member notices the loss at its next checkpoint, or after up to a minute.
func (p *clientProcess) stopMember(ctx context.Context, stolen tenure.Ownership) {
	session := p.server.store.Session()
	alert := groups.New(session).AlertOwners([]tenure.Ownership{stolen})

	// The claim has succeeded regardless, and the client must learn that.
	if _, err := session.Txn.Commit(ctx, nil, alert, nil); err != nil {
		p.log.Debug("former owner not alerted", zap.String("partition", stolen.PartitionID), zap.Error(err))
		return
	}

	background.Pause(ctx, linkCloseTime)
}
