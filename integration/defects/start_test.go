//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// starts returns the defects in how a consumer decides where a reader starts.
func starts() []Defect {
	const consumer, recorder = "consumer", "consumer/exactlyonce"
	in := func(file, before, after string) []build.Edit {
		return []build.Edit{edit(consumer, file, before, after)}
	}

	return []Defect{
		{"Start: only the checkpoint is compared with the end of the stream, not the ledger", in("read_watch.go",
			`highest = max(highest, seqset.Last(applied))`, `_ = applied`,
		), Finder{consumer, "TestTruncation_PausesPartition"}},
		{"Start: an idle poll does not check the bounds", in("read_watch.go",
			`	case isIdle:`, `	case isIdle: return nil; case false:`,
		), Finder{consumer, "TestBounds_AreCheckedWhileIdle"}},
		{"Start: a stream gets an offset that it has not declared", in("ownership_start.go",
			`if isOffsetOnly(stored.Position) && !source.AcceptsOffsets {`, `if false {`,
		), Finder{consumer, "TestStart_RejectsUndeclaredOffset"}},
		{"Start: a reset of another generation is applied silently", in("ownership_start.go",
			`case bounds.isRecreatedSince(to):`, `case false:`,
		), Finder{consumer, "TestReset_ToMirrorRepeatsNothing"}},
		{"Start: a stream that gains a generation starts a second record", in("ledger_rewind.go",
			`d.openRecord(!stored.Recreated)`, `d.openRecord(false)`,
		), Finder{recorder, "TestGeneration_IsGainedDespiteCrashAtEachStep"}},
		{"Start: a rewind passes the numbers of skipped events", in("ledger_rewind.go",
			`seqset.Subtract(skipped, upToLastApplied)`, `seqset.Subtract(nil, upToLastApplied)`,
		), Finder{consumer, "TestRewind_RepeatsSkipsSinceBackup"}},
		{"Start: a blocked reader is never replaced", in("read_watch.go",
			`case time.Since(behindSince) >= call.limit:`, `case time.Since(behindSince) < 0:`,
		), Finder{consumer, "TestReopen_BlockedReaderIsReplacedWithGrowingPatience"}},
		{"Start: a backup from before a recreation is renamed", []build.Edit{
			edit(recorder, "record.go", `where $5 and id =`, `where ($5 or true) and id =`),
		}, Finder{recorder, "TestGeneration_RestoreFromBeforeRecreationIsNotAdopted"}},
		{"Start: two versions create a record each", []build.Edit{
			edit(recorder, "record.go", `pg_advisory_xact_lock($5) alone`, `pg_advisory_xact_lock_shared($5) alone`),
		}, Finder{recorder, "TestResume_ConcurrentVersionsShareOneRecord"}},
		{"Start: a former owner repeats a request to forget", []build.Edit{
			edit(recorder, "forget.go", `err != nil || !isNew {`, `err != nil {`),
		}, Finder{recorder, "TestForget_RemovesLaterNumbersOnce"}},
		{"Start: a file that has shrunk and grown back is read on from its old offset", []build.Edit{
			edit("cmd/tenure/internal/consume", "files_lines.go",
				`if n < start || checksumOf(data[:start]) != f.at.checksum {`, `if n < start {`),
		}, Finder{"cmd/tenure/internal/consume", "TestFiles_ReportsChangeAsTruncation"}},
	}
}
