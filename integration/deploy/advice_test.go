package deploy

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The commands of etcdctl that tenure advises work. cmd/tenure/e2e tests its other advice, but has no etcdctl.
func TestAdvice_EtcdctlCommandsWork(t *testing.T) {
	t.Parallel()

	etcdctl := program(t, "deploy/etcdctl", ".", "go.etcd.io/etcd/etcdctl/v3")
	tenure := build(t)

	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 512 << 10 })
	endpoints := strings.Join(etcd.Endpoints(), ",")

	run := func(program string, args ...string) (string, error) {
		command := testkit.Command(program, args...)
		command.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+endpoints)
		output, err := command.CombinedOutput()

		return string(output), err
	}

	// follow runs the commands that tenure advises, in their order. This etcd has only one node.
	follow := func(count int, args ...string) {
		output, _ := run(tenure, args...) // It may report the problem with its exit status too.
		advised := regexp.MustCompile(`(?m)^ +(?:ETCDCTL_ENDPOINTS=NODE )?etcdctl (.*)$`).FindAllStringSubmatch(output, -1)
		require.Len(t, advised, count, output)

		for _, line := range advised {
			output, err := run(etcdctl, strings.Fields(line[1])...)
			require.NoError(t, err, "%s: %s", line[0], output)
		}
	}

	// One of the endpoints is dead. The advice is to look at the nodes.
	follow(1, "doctor", "--endpoints", endpoints+","+etcdtest.FreeAddress(t))

	// etcd's history has filled its database. The advice is to compact, defragment and disarm.
	etcd.FillUp(t)
	follow(3, "group", "list")
	follow(0, "group", "list")

	// etcd has found a corrupt node. The advice is to list the alarms, and to disarm them.
	client := etcd.Client(t)
	status, err := client.Status(t.Context(), etcd.Endpoints()[0])
	require.NoError(t, err)

	_, err = pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, MemberID: status.Header.GetMemberId(), Alarm: pb.AlarmType_CORRUPT,
	})
	require.NoError(t, err)

	follow(2, "group", "list")
	follow(0, "group", "list")
}
