//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// upgrades returns changes of records that a version does not notice by itself, because it reads what it writes.
// Another version reads them as valid, but empty or different.
//
// They reach the members of this tree, which are processes of the test binary, and neither the baseline nor a command.
func upgrades() []Defect {
	const groups, record, upgrade = "internal/groups", "internal/record", "integration/upgrade"

	rename := func(of, file, field string) build.Edit {
		return edit(of, file, `json:"`+field+`,`, `json:"renamed_`+field+`,`)
	}

	return []Defect{
		{"A member's overdue partitions are stored under another name", []build.Edit{
			rename(groups, "member.go", "overdue"),
		}, Finder{upgrade, "TestFrozen_RecordsAreReadWhole"}},
		{"The pages of the abandoned partitions are counted under another name", []build.Edit{
			rename(groups, "abandoned.go", "pages"),
		}, Finder{upgrade, "TestFrozen_RecordsAreReadWhole"}},
		{"The events that are handled ahead of a checkpoint are stored under another name", []build.Edit{
			rename(record, "values.go", "ahead"),
		}, Finder{upgrade, "TestFrozen_ConsumerContinues"}},
		{"The attempts of a part are counted under another name", []build.Edit{
			edit(groups, "attempts.go", `json:"count"`, `json:"renamed_count"`),
		}, Finder{upgrade, "TestFrozen_JobContinues"}},
		{"A request to reapply events is stored under another name", []build.Edit{
			rename(record, "values.go", "forget"),
		}, Finder{upgrade, "TestFrozen_ExactlyOnceConsumerContinues"}},
		{"A checkpoint's sequence number is stored under another name", []build.Edit{
			rename(record, "values.go", "sequence_number"),
		}, Finder{upgrade, "TestMixed_RolloutWithShortList"}},
		{"The pages of an assignment are counted under another name", []build.Edit{
			rename(groups, "assignment.go", "pages"),
		}, Finder{upgrade, "TestMixed_RolloutWithPages"}},
		{"The pages of a list are counted under another name", []build.Edit{
			rename(groups, "list.go", "pages"),
			rename(groups, "list.go", "digest"), // With it, the list would be corrupt instead of empty.
		}, Finder{upgrade, "TestMixed_DeleteRemovedSparesListedTenants/baseline-command"}},
	}
}
