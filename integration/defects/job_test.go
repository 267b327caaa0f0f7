//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// jobs returns the defects of package job, and of the jobs of "tenure run".
func jobs() []Defect {
	const job, supervise = "consumer/job", "cmd/tenure/internal/supervise"
	return []Defect{
		{"A part is done although its handler has failed", []build.Edit{
			edit(job, "part.go", `		case err != nil:`, `		case err != nil && !done:`),
		}, Finder{job, "TestFailedPart_IsReportedAndRetriedByNextRun"}},
		{"A part is done when a drain comes between two of its steps", []build.Edit{
			edit(job, "part.go", `		case done:`, `		case done || ctx.Err() != nil:`),
		}, Finder{job, "TestSteps_ResumesAfterEachShutdown"}},
		{"A call that fails during a move is not counted", []build.Edit{
			edit(job, "part.go", `errors.Is(err, driver.ErrStopped) && ctx.Err() != nil`, `ctx.Err() != nil`),
		}, Finder{job, "TestMaxAttempts_CountsCallThatFailsDuringMove"}},
		{"Each restart retries the failed parts", []build.Edit{
			edit(job, "job.go", `err != nil || len(found.open) > 0`, `err != nil`),
		}, Finder{job, "TestRun_EndsAlthoughPartsCrashProcess"}},
		{"A failing part keeps its slot", []build.Edit{
			edit(job, "retry.go", `after.WaitsFor = groups.WaitBackoff`, ``),
		}, Finder{job, "TestSlots_FailingPartsDoNotHoldUpOthers"}},
		{"An outage walks through the whole job", []build.Edit{
			edit("balancer/internal/planner", "want.go", `const backoffsPerSlot = 4`, `const backoffsPerSlot = 4000`),
		}, Finder{job, "TestSlots_OutageReachesFivePartsPerSlot"}},
		{"A job joins the group of a stream", []build.Edit{
			edit("internal/groups", "kind.go", `err == nil && kind != p.kind`, `err == nil && kind == ""`),
		}, Finder{job, "TestKind_JobIsRefusedByStream"}},
		{"A job ends although its ledger lacks parts", []build.Edit{
			edit(job, "ledger.go", `		if !isDone {`, `		if !isDone && false {`),
		}, Finder{job, "TestLedger_MissingPartsAreReopened"}},
		{"A drain interrupts the worker of a job", []build.Edit{
			edit(supervise, "worker.go", `w.process.Drain()`, `w.process.Terminate()`),
		}, Finder{supervise, "TestDrain_WaitsForJobWorker"}},
		{"A worker that stops midway with status 0 has done its part", []build.Edit{
			edit(supervise, "worker.go", `w.uninterruptible && exitErr == nil`, `w.finishes && exitErr == nil`),
		}, Finder{supervise, "TestHandle_InterruptibleWorkerMustReportDone"}},
		{"A part is done before its worker's output is printed", []build.Edit{
			edit(supervise, "worker.go", `w.stdout.await(ctx, everything)`, `w.stdout.await(ctx, 0)`),
		}, Finder{supervise, "TestStdout_ExitDoesNotWaitForEOF"}},
		{"A worker's checkpoint overtakes the lines that are still in its pipe", []build.Edit{
			edit(supervise, "stdout.go", `c.read + int64(pipes.Unread(c.from))`, `c.read + 0*int64(pipes.Unread(c.from))`),
		}, Finder{supervise, "TestStdout_CheckpointsAdvanceWhileReaderIsBehind"}},
	}
}
