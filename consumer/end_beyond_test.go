package consumer_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

func TestRunToEnd_RemembersTruncation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// The stream is restored to event 49. It grows back to the checkpoint right after the run has seen that.
		s.set("g", 0, 49)
		growing := stating{s, func(source *consumer.Source) {
			source.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
				defer s.set("g", 0, 99)

				return s.bounds(ctx, id)
			}
		}}
		require.ErrorAs(t, <-w.runToEnd(growing, w.each(nil)), new(*consumer.TruncatedError))

		// The next night, only the pause shows that 50 events are new.
		require.ErrorContains(t, <-w.runToEnd(s, w.each(nil)), `needs "tenure checkpoint truncate"`)

		w.truncate(49)
		w.resume()
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
		require.Len(t, w.handled(), 150)
	})
}

func TestRunToEnd_RemembersTruncationOfPausedPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// Ann pauses the partition for an hour, and the stream is restored to event 49.
		pause := groups.Control{SetBy: "ann", Reason: "ticket 42\nask me", ExpiresAt: time.Now().Add(time.Hour)}
		require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, pause, "0"))
		s.set("g", 0, 49)
		require.ErrorAs(t, <-w.runToEnd(s, w.each(nil)), new(*consumer.TruncatedError))

		// By the next night, the stream has grown back, and her pause would have expired.
		s.set("g", 0, 99)
		pass(2 * time.Hour)
		require.ErrorContains(t, <-w.runToEnd(s, w.each(nil)), `needs "tenure checkpoint truncate"`)

		// The new pause quotes Ann's reason, so that the operator who repairs the partition sees it.
		reason := w.snapshot(w.operator()).Controls.Paused["0"].Reason
		require.Contains(t, reason, "Resuming also ends the pause by ann: ticket 42\nask me")
		require.Equal(t, reason, w.logged("partition paused, it needs an operator")[0].ContextMap()["reason"])

		w.truncate(49)
		w.resume()
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
		require.Len(t, w.handled(), 150)
	})
}

func TestRunToEnd_RemembersSecondTruncation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// Ann pauses the partition, and repairs it after a restore to event 49.
		pause := groups.Control{SetBy: "ann", Reason: "restore"}
		require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, pause, "0"))
		s.set("g", 0, 49)
		require.ErrorAs(t, <-w.runToEnd(s, w.each(nil)), new(*consumer.TruncatedError))
		w.truncate(49)

		// Before she resumes it, the stream is restored from an older backup.
		s.set("g", 0, 19)
		require.ErrorAs(t, <-w.runToEnd(s, w.each(nil)), new(*consumer.TruncatedError))

		pause = w.snapshot(w.operator()).Controls.Paused["0"]
		require.Equal(t, "19", pause.Survived)
		require.Contains(t, pause.Reason, "the pause by ann: restore")
	})
}

func TestRunToEnd_RemembersTruncationAfterReset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// The stream is restored to event 49, and grows again. The operator answers the pause with a reset.
		s.set("g", 0, 49)
		require.ErrorAs(t, <-w.runToEnd(s, w.each(nil)), new(*consumer.TruncatedError))
		s.set("g", 0, 90)
		w.reset(tenure.At(80))

		// Before the resume, the stream goes back behind that position.
		s.set("g", 0, 60)
		require.ErrorAs(t, <-w.runToEnd(s, w.each(nil)), new(*consumer.TruncatedError))

		// The pause keeps the lower number, and "tenure partition resume" refuses.
		stored := w.snapshot(w.operator())
		require.Equal(t, "49", stored.Controls.Paused["0"].Survived)
		require.True(t, edit.NeedsTruncate(stored, "0"))
	})
}

func TestRunToEnd_RemembersTruncationWhileOwnerDrains(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		w.start(s, w.each(takes(time.Second)), options{})
		w.awaitHandled(80)
		pass(100 * time.Millisecond)

		// Ann pauses the partition during a call, and the stream is restored to event 49.
		require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, groups.Control{SetBy: "ann"}, "0"))
		s.set("g", 0, 49)

		// The owner stores its last checkpoint while the run waits for the bounds.
		slow := stating{s, func(source *consumer.Source) {
			source.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
				pass(2 * time.Second)
				return s.bounds(ctx, id)
			}
		}}
		require.ErrorAs(t, <-w.runToEnd(slow, w.each(nil)), new(*consumer.TruncatedError))

		require.Equal(t, "49", w.snapshot(w.operator()).Controls.Paused["0"].Survived)
	})
}

// Only the reason of the earlier pause says how to get the late event handled.
func TestRunToEnd_QuotesPauseForLateEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Event 3 comes after the checkpoint of event 9, and the owner pauses the partition.
		disordered := stream{open: func(context.Context, string, tenure.Position) (reader, error) {
			isFirst := true

			return func(context.Context, int) (page, error) {
				if isFirst {
					isFirst = false
					return numbered(0, 1, 2, 4, 5, 6, 7, 8, 9), nil
				}

				pass(20 * time.Second)
				return numbered(3), nil
			}, nil
		}}
		owner := w.start(withBounds(disordered, "g", 9), w.each(nil), options{})
		w.awaitPause()
		require.NoError(t, owner.stop())

		// Then the stream is restored to event 7.
		require.ErrorAs(t, <-w.runToEnd(newTopic("g", 0, 7), w.each(nil)), new(*consumer.TruncatedError))

		pause := w.snapshot(w.operator()).Controls.Paused["0"]
		require.Equal(t, "7", pause.Survived)
		require.Regexp(t, "applies only to events that have survived: .* --to sequence:2", pause.Reason)
	})
}

// "partition resume --lost" and a healing owner lift such a pause without looking for a truncation.
func TestRunToEnd_ReplacesPauseOfLossAfterTruncation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		client, _ := w.Client()
		key := w.operator().Session.Keys.Control(group, string(groups.Pause), "0")
		_, err := client.Put(w.ctx, key, `{"reason":"etcd has lost its data","failed":true,"lost":true}`)
		require.NoError(t, err)

		s.set("g", 0, 49)
		require.ErrorAs(t, <-w.runToEnd(s, w.each(nil)), new(*consumer.TruncatedError))

		pause := w.snapshot(w.operator()).Controls.Paused["0"]
		require.False(t, pause.Lost)
		require.Equal(t, "49", pause.Survived)
	})
}

func TestRunToEnd_LaterRunsReadOtherPartitions(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := consumertest.NewStream[int64](group, 2)
		s.Append("0", upTo(10)...)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// Partition 0 loses its last five events, and never grows back.
		restored := stating{s, func(source *consumer.Source) {
			source.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
				bounds, err := s.Source().Bounds(ctx, id)
				if id == "0" {
					bounds.Latest = tenure.At(4)
				}

				return bounds, err
			}
		}}

		// Each night fails, but partition 1 gets its 20 events of the day handled.
		for range 3 {
			s.Append("1", upTo(20)...)
			require.ErrorAs(t, <-w.runToEnd(restored, w.each(nil)), new(*consumer.TruncatedError))
		}

		require.Len(t, w.handled(), 10+3*20)
	})
}

func TestRunToEnd_PausesAllTruncatedPartitions(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// There are more of them than concurrent calls of Bounds.
		s := consumertest.NewStream[int64](group, 40)
		for i := range 40 {
			s.Append(strconv.Itoa(i), 0)
		}

		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		restored := stating{s, func(source *consumer.Source) {
			source.Bounds = func(ctx context.Context, _ string) (consumer.Bounds, error) {
				return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.Earliest()}, ctx.Err()
			}
		}}
		require.ErrorAs(t, <-w.runToEnd(restored, w.each(nil)), new(*consumer.TruncatedError))
		require.Len(t, w.snapshot(w.operator()).Controls.Paused, 40)
	})
}

func TestRunToEnd_DoesNotPauseAfterOperatorsFix(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// The operator truncates the checkpoint after the run has read it.
		s.set("g", 0, 49)
		slow := stating{s, func(source *consumer.Source) {
			source.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
				pass(10 * time.Second)
				return s.bounds(ctx, id)
			}
		}}

		result := w.runToEnd(slow, w.each(nil))
		pass(time.Second)
		w.truncate(49)
		require.Error(t, <-result)

		require.Empty(t, w.snapshot(w.operator()).Controls.Paused)
	})
}

// An operator resets all partitions of an event hub to a number that this one has not reached.
func TestRunToEnd_FailsAfterResetBeyondEnd(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 99)
		s.neverTruncated = true
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		// That happens during a run that is stuck at event 100.
		s.set("g", 0, 199)
		result := w.runToEnd(s, w.each(alwaysFails))
		pass(10 * time.Second)
		w.reset(tenure.At(5000))
		require.ErrorContains(t, <-result, "at sequence number 5000 of 199")

		// The next run sees it at its start.
		require.ErrorContains(t, <-w.runToEnd(s, w.each(nil)), "Run: tenure checkpoint reset")
	})
}

func TestRunToEnd_ToleratesStaleEndOfHub(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const interval = 100 * time.Millisecond
		s, arrival := steady(interval)
		pass(20 * time.Second)

		// The bounds lag two seconds behind the events.
		stale := stating{s, func(source *consumer.Source) {
			source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
				last := tenure.At(int64((time.Since(arrival(0)) - 2*time.Second) / interval))
				return consumer.Bounds{Generation: "g", NeverTruncated: true, Earliest: tenure.Earliest(), Latest: last}, nil
			}
		}}

		// One of two processes reads nothing, so it has only the bounds to check the other's checkpoint with.
		a := w.runToEnd(stale, w.each(nil))
		b := w.runToEnd(stale, w.each(nil))
		require.NoError(t, <-a)
		require.NoError(t, <-b)
	})
}

func TestRunToEnd_NeedsNoBoundsForEventsThatItHasRead(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s, _ := steady(100 * time.Millisecond)
		pass(20 * time.Second)

		// The hub keeps reporting the same end, although it delivers later events.
		stale := stating{s, func(source *consumer.Source) {
			source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
				last := tenure.At(100)
				return consumer.Bounds{Generation: "g", NeverTruncated: true, Earliest: tenure.Earliest(), Latest: last}, nil
			}
		}}

		// The run has read those, so its checkpoint needs no reset.
		require.NoError(t, <-w.runToEnd(stale, w.each(nil)))
		require.Greater(t, w.checkpoint().SequenceNumber, int64(100))
	})
}

// withStaleEnd makes a stream a hub that keeps reporting the same end.
func withStaleEnd(s consumer.Stream[int64], last int64) stating {
	bounds := consumer.Bounds{Generation: "g", NeverTruncated: true, Earliest: tenure.Earliest(), Latest: tenure.At(last)}
	return stating{s, func(source *consumer.Source) {
		source.Bounds = func(context.Context, string) (consumer.Bounds, error) { return bounds, nil }
	}}
}

func TestRunToEnd_CountsUndecodableEventAsRead(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The last event is skipped, and lies beyond the end that the hub reports.
		stale := withStaleEnd(backlog(20, undecodableAt(tenure.Permanent(errBroken), 19)), 10)

		require.NoError(t, <-w.runToEnd(stale, w.each(nil)))
		require.EqualValues(t, 19, w.checkpoint().SequenceNumber)
	})
}

func TestRunToEnd_CountsEndOfPageAsRead(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// A wrapper of the hub has filtered out events 3 to 19.
		filtered := numbered(0, 1, 2)
		filtered.End = tenure.At(19)

		require.NoError(t, <-w.runToEnd(withStaleEnd(pages(filtered), 10), w.each(nil)))
		require.EqualValues(t, 19, w.checkpoint().SequenceNumber)
	})
}

func TestRunToEnd_CountsJumpAsRead(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// An earlier owner has handled all events but number 5.
		w.store(withList(tenure.At(4).WithGeneration("g"), seqset.Range{From: 6, To: 4999}))

		// Opening a reader takes a while, so the run may end before the one after the jump has read anything.
		slow := stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			pass(3 * time.Second)
			return backlog(5000).open(ctx, id, after)
		}}

		c := w.newNightly(withStaleEnd(slow, 4990), w.each(nil), options{Concurrency: 4})
		require.NoError(t, <-w.callRunToEnd(c))
		require.EqualValues(t, 4999, w.checkpoint().SequenceNumber)
	})
}
