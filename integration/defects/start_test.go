package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// starts returns the defects in how a consumer decides where a reader starts.
func starts() []Defect {
	const consumer, recorder = "balancer/consumer", "balancer/exactlyonce"
	in := func(file, before, after string) []build.Edit {
		return []build.Edit{edit(consumer, file, before, after)}
	}

	return []Defect{
		{"Start: only the checkpoint is compared with the end of the stream, not the ledger", in("start.go",
			`highest = max(highest, applied[len(applied)-1].To)`, ``,
		), Finder{consumer, "TestTruncation_PausesPartition"}},
		{"Start: an idle poll does not check the bounds", in("start.go",
			`case isIdle && len(page.Events) == 0:`, `case isIdle && false:`,
		), Finder{consumer, "TestBounds_AreCheckedWhileIdle"}},
		{"Start: a stream gets an offset that it has not declared", in("start.go",
			`if isOffsetOnly(f.after) && !f.traits.resumesAtOffsets {`, `if false {`,
		), Finder{consumer, "TestStart_RejectsUndeclaredOffset"}},
		{"Start: resuming a partition gets around the check of its reset", in("rewind.go",
			`(!hasSummary || stored.Reset)`, `(!hasSummary)`,
		), Finder{recorder, "TestReset_AcrossGenerationPauses"}},
		{"Start: a former owner repeats a request to forget", []build.Edit{
			edit(recorder, "forget.go", `err != nil || !isNew {`, `err != nil {`),
		}, Finder{recorder, "TestForget_RemovesLaterNumbersOnce"}},
		{"Start: a file that has shrunk and grown back is read on from its old offset", []build.Edit{
			edit("cmd/tenure/internal/consume", "files_lines.go",
				`if n < start || checksumOf(data[:start]) != f.at.checksum {`, `if n < start {`),
		}, Finder{"cmd/tenure/internal/consume", "TestFiles_ReportsChangeAsTruncation"}},
	}
}
