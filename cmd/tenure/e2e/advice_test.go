package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record/ledger"
)

// notRunHere returns the commands or texts of the advice that [TestAdvice_CommandsWork] omits, with the reasons.
func notRunHere() map[string]string {
	const inDeploy = "it needs etcdctl; see TestAdvice_EtcdctlCommandsWork in integration/deploy"

	return map[string]string{
		"etcdctl compact":                       inDeploy,
		"ETCDCTL_ENDPOINTS=NODE etcdctl defrag": inDeploy,
		"etcdctl alarm disarm":                  inDeploy,
		"etcdctl alarm list":                    inDeploy,
		"etcdctl endpoint status --cluster":     inDeploy,

		"Pause these partitions, run the command again for them, and resume them:": "see TestRewrite_AgainstBusyOwner",

		"Do not start or restart the fleet or the monitor. Import the positions in the monitor's log, or a backup, as in " +
			"docs/runbooks/etcd-lost.md:": "see TestEmptyEtcd_MonitorRemembersStoppedGroup",

		"Lag: unknown. To ask the event hub:": "it needs a hub",

		"ulimit -n": "only root can raise the limit again once a test has lowered it",
		"Workers must report both sequence_number and offset. Delete these checkpoints, or set each:": "it needs a hub",
	}
}

// adviceCases returns the cases of [TestAdvice_CommandsWork]. Each brings about a situation, follows the advice that a
// command prints in it, and checks what the advice has promised.
func adviceCases() map[string]func(*situation) {
	all := make(map[string]func(*situation))
	for _, cases := range []map[string]func(*situation){
		errorCases(), changeCases(), controlCases(), recordCases(), fleetCases(), lossCases(),
	} {
		maps.Copy(all, cases)
	}

	return all
}

const showGroup = "group show orders/billing"

// errorCases follow the advice of commands that fail.
func errorCases() map[string]func(*situation) {
	return map[string]func(*situation){
		"unknown group": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			require.Contains(s.t, s.follow("group show orders/biling", "tenure group list"), "local/orders/billing")
		},
		"unknown member": func(s *situation) {
			s.put("member/a", `{"owner_id":"a"}`)
			require.Contains(s.t, s.follow("member show orders/billing b", "tenure member list"), "\na ")
		},
		"unknown partition": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			require.Contains(s.t, s.follow("partition show orders/billing 7", "tenure partition list"), "\n0 ")
		},
		"program that is not executable": func(s *situation) {
			script := filepath.Join(s.t.TempDir(), "my script")
			require.NoError(s.t, os.WriteFile(script, []byte("#!/bin/sh\n"), 0o600))

			output := s.output("run --group orders/billing --partitions 1 -- '" + script + "'")
			require.NoError(s.t, testkit.Command("chmod", s.pick(output, "chmod +x")...).Run())

			_, err := exec.LookPath(script)
			require.NoError(s.t, err)
		},
		"job in the group of a stream": func(s *situation) {
			s.put("control/kind", `{"kind":"stream"}`)
			s.put("checkpoint/0", `{"sequence_number":1}`)

			refused := s.fleet.runJob("true")
			require.Error(s.t, refused.ended())

			s.followIn(refused.stderr.String(), "tenure group delete")
			require.NoError(s.t, s.fleet.runJob("true").ended())
		},
		"top without a terminal": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			require.Contains(s.t, s.follow("top orders/billing", "tenure partition list"), `"sequence_number": 1`)
		},
		"running job": func(s *situation) {
			s.fleet.runJob(payment).awaitPayment()
			s.t.Cleanup(s.fleet.proceed)

			output := s.await(showGroup, "One look cannot tell whether its parts make progress")
			onTerminal(s.t, s.pick(output, "tenure top")...).shows("q quit")
		},
		"top with several groups": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			s.records.put("/tenure/v1/local/orders/support/checkpoint/0", `{"sequence_number":1}`)

			list := onTerminal(s.t, "top", "--endpoints", s.fleet.endpoints)
			list.shows("tenure top GROUP", s.fleet.endpoints)

			onTerminal(s.t, s.pick(list.text(), "tenure top", "GROUP", "orders/support")...).shows("q quit")
		},
	}
}

// changeCases follow the advice of commands that change or delete checkpoints.
func changeCases() map[string]func(*situation) {
	const list = "checkpoint list orders/billing"

	return map[string]func(*situation){
		"undo of a reset": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":812}`)
			reset := command(s.t, nil, strings.Fields("checkpoint reset orders/billing 0 --to earliest --endpoints "+
				s.fleet.endpoints)...)

			file := filepath.Join(s.t.TempDir(), "undo")
			require.NoError(s.t, os.WriteFile(file, []byte(reset.stdout), 0o600))

			s.followIn(reset.stderr, "tenure checkpoint import", "FILE", file)
			s.await(list, "812")
		},
		"import that creates a job": func(s *situation) {
			s.records.put(invoiceKeys+"control/kind", `{"kind":"job"}`)
			s.records.put(invoiceKeys+"control/partitions", `{"partitions":["eu"]}`)
			export := fileWith(s.t, s.records.succeed("checkpoint export invoices/may").stdout)

			s.followIn(s.output("checkpoint import orders/billing --any-group "+export), "tenure group delete")
			s.cured("group list", "orders/billing")
		},
		"reset of an owned partition": func(s *situation) {
			const reset = "checkpoint reset orders/billing 0 --to sequence:100000"
			s.fleet.run("--", "sh", "-c", beater)
			s.fleet.awaitBeats(nil)

			s.follow(reset, "tenure partition pause")
			require.Contains(s.t, s.output(reset), "To undo")
		},
		"backlog of a stream that the command cannot read": func(s *situation) {
			// The consumer never gets past its first event.
			s.consume(func(_ context.Context, e consumer.Event[string]) error {
				if e.Position.SequenceNumber() == 0 {
					return errors.New("too old")
				}

				return nil
			})
			s.awaitRecord("ownership/0", "owner_id")

			// The operator gives up the events 0 and 1, and the consumer handles the next one.
			s.follow("checkpoint reset orders/billing --all --to latest --force", "tenure checkpoint reset",
				"PARTITION", "0", "LAST", "1")
			s.awaitRecord("checkpoint/0", `"sequence_number":2`)
		},
		"truncation of an owned partition": func(s *situation) {
			const truncate = "checkpoint truncate orders/billing 0 --after -1"
			s.consume(func(context.Context, consumer.Event[string]) error { return nil })
			s.awaitRecord("checkpoint/0", "sequence_number")

			s.follow(truncate, "tenure partition pause")
			require.Contains(s.t, s.output(truncate), "To undo")
		},
		"skip of an event that blocks nothing": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":812}`)
			require.Contains(s.t, s.follow("event skip orders/billing 0 900", "tenure partition show"), "812")
			require.Contains(s.t, s.follow("event skip orders/billing 0 800", "tenure partition show"), "812")
		},
		"changes that would drop an offset": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":812,"offset":"a"}`)

			s.follow("event skip orders/billing 0 813", "tenure event skip", "OFFSET", "after-skip")
			s.await(list, "after-skip")

			s.follow("checkpoint reset orders/billing 0 --to sequence:9", "tenure checkpoint reset", "OFFSET", "after-reset")
			s.await(list, "after-reset")

			s.follow("checkpoint truncate orders/billing 0 --after 5", "tenure checkpoint reset", "OFFSET", "after-cut")
			s.await(list, "after-cut")
		},
		"changes that need a sequence number": func(s *situation) {
			s.put("checkpoint/0", `{"offset":"a"}`)

			s.follow("event skip orders/billing 0 7", "tenure checkpoint reset", "OFFSET", "after-skip")
			s.await(list, "after-skip")

			s.follow("checkpoint truncate orders/billing 0 --after 5", "tenure checkpoint reset", "POSITION", "earliest")
			s.cured(list, "after-skip")
		},
		"truncation of a paused partition": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":812}`)
			s.put("control/pause/0", `{"failed":true}`)

			s.followIn(s.output("checkpoint truncate orders/billing 0 --after 5"), "tenure partition resume")
			s.cured(showGroup, "failing")
		},
		"resume after the stream has gone back": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":812}`)
			s.put("control/pause/0", `{"failed":true,"survived":"5"}`)

			s.follow("partition resume orders/billing 0", "tenure checkpoint truncate", "N", "5")
			s.cured("partition resume orders/billing 0", "would miss")
		},
		"export of a corrupt checkpoint": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":`)

			s.follow("checkpoint export orders/billing", "tenure checkpoint reset", "PARTITION", "0", "POSITION", "sequence:7")
			s.await("checkpoint export orders/billing", `"sequence_number":7`)
		},
		"skipping and forgetting": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":811}`)
			s.follow("event skip orders/billing 0 900", "tenure partition show")

			skipped := s.output("event skip orders/billing 0 812")
			require.Contains(s.t, s.follow("event forget orders/billing", "tenure event list"), "812")

			s.followIn(skipped, "tenure event forget")
			s.cured("event list orders/billing", "812")
		},
		"records of skipped events that pile up": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":2000}`)
			for event := range 1001 {
				s.put("skipped/0/"+strconv.Itoa(event), `{"error":"not JSON"}`)
			}

			require.Contains(s.t, s.output("doctor"), "one partition has 1,001 records")
			s.follow("doctor", "tenure event forget")
			s.cured("doctor", "skipped")
		},
		"deletion by a short name": func(s *situation) {
			s.records.put("/tenure/v1/shop.servicebus.windows.net/orders/$default/checkpoint/0", `{"sequence_number":1}`)

			s.follow("group delete 'orders/$default'", "tenure group delete")
			s.cured("group list", "orders")
		},
		"deletion of a group with a member": func(s *situation) {
			s.put("member/a", `{"owner_id":"a"}`)
			s.follow("group delete orders/billing", "tenure member list")
		},
		"deletion of a group that an SDK client reads": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			s.put("processor/1", `{"host":"web-3","unclaimed":["0"]}`)
			require.Contains(s.t, s.follow("group delete orders/billing", "tenure partition list"), "no claim")
		},
		"deletion of a group that changes": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)

			// A member joins while the command prints what it is about to delete.
			join := writerFunc(func(text []byte) (int, error) {
				s.put("member/a", `{"owner_id":"a"}`)
				return len(text), nil
			})

			var stderr testkit.Output
			rootcmd.Run([]string{"group", "delete", "orders/billing", "--endpoints", s.fleet.endpoints}, join, &stderr,
				func(string) (string, bool) { return "", false })

			require.Contains(s.t, s.followIn(stderr.String(), "tenure group show"), "\na ")
		},
	}
}

// controlCases follow the advice of the commands that control a fleet, when these do not reach their goal.
func controlCases() map[string]func(*situation) {
	const briefly = " --timeout 100ms"

	return map[string]func(*situation){
		"drain of the only member": func(s *situation) {
			s.join("a")
			s.await(showGroup, "2 owned")

			s.follow("member drain orders/billing a"+briefly, "tenure member uncordon")
			s.await(showGroup, "2 owned")
		},
		"drain of a stuck member": func(s *situation) {
			s.joinStuck("a")
			s.join("b")

			s.follow("member drain orders/billing a"+briefly, "tenure partition release")
		},
		"release from the only member": func(s *situation) {
			s.join("a")
			s.await(showGroup, "2 owned")

			s.follow("partition release orders/billing 0", "tenure partition release")
		},
		"release from an SDK client": func(s *situation) {
			s.put("ownership/0", `{"owner_id":"client"}`)
			s.join("a")

			s.follow("partition release orders/billing 0", "tenure partition release")
			s.await(showGroup, "\na       2 ")
		},
		"release of a pinned partition": func(s *situation) {
			s.join("a")
			s.join("b")
			s.fleet.operate("partition pin orders/billing 0 --to a").require(s.t, exitOK)

			s.follow("partition release orders/billing 0", "tenure partition unpin")
			s.cured(showGroup, "pinned")
		},
		"pin to a cordoned member": func(s *situation) {
			s.put("control/partitions", `{"partitions":["0"]}`)
			s.put("member/a", `{"owner_id":"a"}`)
			s.put("control/cordon/a", `{}`)

			s.follow("partition pin orders/billing 0 --to a", "tenure member uncordon")
			s.follow("partition pin orders/billing 0 --to a"+briefly, "tenure member show")
		},
		"pin of a paused partition": func(s *situation) {
			s.put("control/pause/0", `{}`)
			s.put("control/pause/1", `{"reason":"the stream has gone back","failed":true}`)
			s.join("a")

			s.follow("partition pin orders/billing 0 --to a", "tenure partition resume")
			require.Contains(s.t, s.follow("partition pin orders/billing 1 --to a", "tenure partition show"), "gone back")
		},
		"pin of a failed part": func(s *situation) {
			s.put("control/finished/0", `{"failed":true}`)
			s.fleet.runJob(`until test -e "$BEATS/proceed"; do sleep 0.1; done`, "--owner-id", "a", "--capacity", "2")
			s.t.Cleanup(s.fleet.proceed)
			s.await(showGroup, "1 running")

			s.follow("partition pin orders/billing 0 --to a", "tenure partition retry")
			s.await(showGroup, "2 running")
		},
		"partition reserved for an absent member": func(s *situation) {
			s.put("grace/away", `{"seconds":600}`)
			s.put("assignment/away", `{"partitions":["0"]}`)
			s.join("a")

			s.follow("partition pin orders/billing 0 --to away"+briefly, "tenure member drain")
			s.await(showGroup, "2 owned")
		},
		"planner that does not act": func(s *situation) {
			s.put("member/a", `{"owner_id":"a"}`)
			s.put("assignment/a", `{"partitions":["0"]}`)
			s.put("ownership/0", `{"owner_id":"a"}`)
			s.put("assignment/b", `{"partitions":["1"]}`)
			s.put("member/b", `{"owner_id":"b"}`)
			s.put("ownership/1", `{"owner_id":"b"}`)

			s.follow("partition pause orders/billing 0"+briefly, "tenure group show")
			s.follow("partition release orders/billing 1"+briefly, "tenure member list")
		},
		"retry of a healthy partition": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			s.follow("partition retry orders/billing 0", "tenure partition list")
		},
		"removal of a partition with a checkpoint": func(s *situation) {
			s.put("control/partitions", `{"partitions":["0","1"]}`)
			s.put("checkpoint/1", `{"sequence_number":812}`)

			s.followIn(s.output("partition remove orders/billing 1"), "tenure checkpoint delete")
			s.cured("partition list orders/billing", "812")
		},
	}
}

// recordCases follow the advice of findings that need no running member.
func recordCases() map[string]func(*situation) {
	return map[string]func(*situation){
		"long error": func(s *situation) {
			s.put("ownership/0", `{"owner_id":"a"}`)
			s.put("report/failure/0", `{"owner_id":"a","count":7,"error":"exit status 1\nno database"}`)
			require.Contains(s.t, s.follow(showGroup, "tenure partition show"), "no database")
		},
		"removed partitions with awkward IDs": func(s *situation) {
			for _, id := range []string{"--all", "-1", "$a%20%27b", "0"} {
				s.put("checkpoint/"+id, `{"sequence_number":1}`)
			}

			s.put("control/partitions", `{"partitions":["0"]}`)
			s.put("member/a", `{"owner_id":"a"}`)

			s.follow(showGroup, "tenure checkpoint delete")
			require.Contains(s.t, s.output(showGroup), "1 partitions, 0 owned, 1 checkpoints")
		},
		"etcd that departed partitions have filled": func(s *situation) {
			s.put("control/partitions", `{"partitions":["0"]}`)
			s.put("member/a", `{"owner_id":"a"}`)
			s.records.putMany(billingKeys+"checkpoint/t%d", 1000, `{"offset":"`+strings.Repeat("x", 500)+`"}`)
			s.runOutOfSpace()

			// The note about the removed partitions has the same command, further up.
			report := s.output("doctor")
			require.Contains(s.t, report, "the checkpoints of 1,000 removed partitions take about")

			_, remedy, _ := strings.Cut(report, "no compaction frees them")
			s.followIn(remedy, "tenure checkpoint delete")
			require.Zero(s.t, s.records.count(billingKeys+"checkpoint/"))
		},
		"partition that an operator has paused": func(s *situation) {
			s.put("control/partitions", `{"partitions":["0"]}`)
			s.put("control/pause/0", `{"reason":"unpaid"}`)

			s.follow(showGroup, "tenure partition resume")
			s.cured(showGroup, "unpaid")
		},
		"more findings than the monitor's page shows": func(s *situation) {
			for i := range 12 {
				s.put(fmt.Sprintf("checkpoint/%d", i), "corrupt")
			}

			s.put("control/partitions", `{"partitions":["0"]}`)
			address := etcdtest.FreeAddress(s.t)
			s.fleet.start("monitor", "--metrics-addr", address).logged("serving page", 1)

			const step, line = "To see them:", "tenure group show local/orders/billing"
			awaitBody(s.t, "http://"+address+"/state?group=local/orders/billing", step+`","command":"`+line+`"`)
			require.Equal(s.t, 12, strings.Count(s.output(showGroup), "/checkpoint/"))
			s.followed = append(s.followed, step+"\n"+line)
		},
		"list with a missing page": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":1}`)
			s.put("control/partitions", `{"partitions":[],"pages":1}`)

			refused := s.output("checkpoint delete orders/billing --removed")
			require.Contains(s.t, command(s.t, nil, s.pick(refused, "tenure doctor")...).stdout, "page 0 of 1 is missing")
		},
		"disputed partition": func(s *situation) {
			s.put("control/partitions", `{"partitions":["0","1"]}`)
			s.put("member/a", `{"owner_id":"a","lacks":["1"]}`)
			s.put("member/b", `{"owner_id":"b"}`)
			require.Contains(s.t, s.output(showGroup), "Start all members with the same partitions")

			// As the advice says, b restarts with the same partitions as a. No planner runs here to shorten the list.
			s.put("member/b", `{"owner_id":"b","lacks":["1"]}`)
			s.follow(showGroup, "tenure partition remove")
			s.cured(showGroup, "last member")
		},
		"dropped partition that is still in the list": func(s *situation) {
			s.put("control/partitions", `{"partitions":["0","1"]}`)
			s.put("member/a", `{"owner_id":"a","lacks":["1"],"dropped":"1"}`)

			s.follow(showGroup, "tenure partition remove")
			s.cured(showGroup, "partition 1")
		},
		"finished partition of a stream": func(s *situation) {
			s.put("control/kind", `{"kind":"stream"}`)
			s.put("checkpoint/0", `{"sequence_number":1,"finished":true}`)
			s.put("control/finished/0", `{}`)
			s.put("control/partitions", `{"partitions":["0"]}`)

			s.follow(showGroup, "tenure checkpoint reset", "POSITION", "earliest")
			s.cured(showGroup, "finished")
		},
		"database without a record": func(s *situation) {
			summary := ledger.Summary{Record: "r", Missing: time.Now()}.Encode()
			s.put("checkpoint/0", fmt.Sprintf(`{"sequence_number":812,"ledger":%q}`, summary))

			s.follow(showGroup, "tenure checkpoint reset")
			require.NotContains(s.t, s.output("checkpoint list orders/billing"), "812")
		},
		"skipped event, and more problems than fit": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":812}`)
			s.put("skipped/0/812", `{"error":"damaged picture"}`)
			for i := range 6 {
				s.records.put(fmt.Sprintf("/tenure/v1/local/stopped/%d/checkpoint/0", i), `{"sequence_number":1}`)
			}

			// On a busy machine, the doctor finds that etcd is slow, and fails.
			doctor := command(s.t, nil, s.pick(s.output("group list"), "tenure doctor")...)
			require.Contains(s.t, doctor.stdout, "local/stopped/5: partition 0 is unowned")
			require.Contains(s.t, doctor.stdout, "NOTE     local/orders/billing: 1 event was skipped")

			r := command(s.t, nil, s.pick(doctor.stdout, "tenure event list")...)
			r.require(s.t, exitOK)
			require.Contains(s.t, r.stdout, "damaged picture")
		},
	}
}

// failAt returns a handler that fails at event 1 of partition 0 until it is fixed.
func failAt(err error) (handle func(context.Context, consumer.Event[string]) error, fix func()) {
	var isFixed atomic.Bool
	handle = func(_ context.Context, e consumer.Event[string]) error {
		if e.Value == "0" && e.Position.SequenceNumber() == 1 && !isFixed.Load() {
			return err
		}

		return nil
	}

	return handle, func() { isFixed.Store(true) }
}

// fleetCases follow the advice of findings about running members.
func fleetCases() map[string]func(*situation) {
	errBroken := errors.New("no database")
	succeed := func(context.Context, consumer.Event[string]) error { return nil }

	return map[string]func(*situation){
		"failing handler": func(s *situation) {
			// The worker fails until a file exists.
			s.fleet.run("--", "sh", "-c", `test -e "$BEATS/proceed" || exit 1`+beater)

			// The state lasts for 15 s after the fix, so we look at the workers.
			s.follow(showGroup, "tenure partition retry local/orders/billing 0 1")
			s.fleet.proceed()
			s.fleet.awaitBeats(nil)
		},
		"wrong delay": func(s *situation) {
			handle, fix := failAt(tenure.RetryAfter(time.Hour, errBroken))
			s.consume(handle)
			s.awaitRecord("checkpoint/0", "retries")
			fix()

			s.follow(showGroup, "tenure partition retry")
			s.cured(showGroup, "failing")
		},
		"poison event": func(s *situation) {
			handle, _ := failAt(errBroken)
			s.consume(handle)

			s.follow(showGroup, "tenure event skip")
			s.cured(showGroup, "failing")
		},
		"burst of bad events": func(s *situation) {
			s.put("checkpoint/0", `{"sequence_number":0,"skips":10}`)
			handle, _ := failAt(tenure.Permanent(errBroken))
			s.consume(handle)

			s.follow(showGroup, "tenure partition retry")
			s.await("event list orders/billing", "no database")
		},
		"partition paused by its owner": func(s *situation) {
			s.put("control/pause/0", `{"reason":"the stream has gone back","failed":true}`)
			s.consume(succeed)

			s.follow(showGroup, "tenure partition resume")
			s.await(showGroup, "2 owned")
		},
		"hung handler of the only member": func(s *situation) {
			// The first call hangs. It is slow after half the drain timeout.
			var hasHung atomic.Bool
			s.drainTimeout = time.Second
			s.consume(func(ctx context.Context, _ consumer.Event[string]) error {
				if hasHung.CompareAndSwap(false, true) {
					<-ctx.Done()
				}

				return ctx.Err()
			})

			s.follow(showGroup, "tenure partition release")
			s.cured(showGroup, "slow")
		},
		"stuck move": func(s *situation) {
			s.joinStuck("a")
			s.join("b")

			s.follow(showGroup, "tenure partition release")
			s.cured(showGroup, "moving")
		},
		"broken member": func(s *situation) {
			s.join("good")
			s.fleet.run("--owner-id", "bad", "--", "false")

			s.follow(showGroup, "tenure member drain")
			s.cured(showGroup, "failing")
		},
		"failed parts": func(s *situation) {
			require.Error(s.t, s.fleet.runJob("exit 1").ended())

			s.follow(showGroup, "tenure partition retry local/orders/billing 0 1")
			s.cured(showGroup, "failed")
		},
	}
}

// An advised command reaches the same etcd and prefix, with the same TLS settings and user.
func TestAdvice_RepeatsConnectionFlags(t *testing.T) {
	t.Parallel()

	s := secure(t)
	file := filepath.Join(t.TempDir(), "it's a password")
	require.NoError(t, os.WriteFile(file, []byte(password), 0o600))

	// This user may read only its own prefix.
	own := append(s.flags("stranger"), "--endpoints", s.endpoints, "--password-file", file, "--prefix", "/tenure/v2")
	dev := []string{"--dev", "--dev-dir", testkit.DevDir(t)}

	for _, flags := range [][]string{own, dev} {
		r := command(t, map[string]string{"TENURE_DEV_LINGER": "0s"}, append([]string{"group", "show", "a/"}, flags...)...)
		args := (&situation{t: t}).pick(r.stderr, "tenure group list")
		require.ElementsMatch(t, flags, args[2:])

		command(t, map[string]string{"TENURE_DEV_LINGER": "0s"}, args...).require(t, exitOK)
	}
}

func TestAdvice_OmitsSecretsAndEnvironment(t *testing.T) {
	t.Parallel()

	for flags, want := range map[string]string{
		"--user ann:" + password:                       " --user ann",
		"--endpoints ann:" + password + ",x@etcd:2379": "",
		"--password-file " + password:                  "",
		"--key abc":                                    "",
		"--insecure-skip-tls-verify=false":             " --insecure-skip-tls-verify=false",
	} {
		args := slices.Concat([]string{"group", "show", "a/"}, strings.Fields(flags))
		command(t, map[string]string{"TENURE_PREFIX": "/mine"}, args...).
			require(t, exitUsage, "\n    tenure group list"+want+"\n")
	}
}
