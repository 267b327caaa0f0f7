package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

const laterKeys = "/tenure/v1/local/tenants/later/"

// laterRecords returns each record that can state a format, by its key within the group.
func laterRecords() map[string]string {
	return map[string]string{
		"control/kind":       `{"kind":"stream","format":2}`,
		"control/partitions": `{"partitions":[],"ranges":["a..b"],"format":2}`,
		"control/abandoned":  `{"partitions":[],"ranges":["b..c"],"format":2}`,
		"checkpoint/a":       `{"position":[5,3],"format":2}`,
	}
}

// seeLaterGroup stores the group tenants/later, whose checkpoint of b seems to be removed, with one of laterRecords.
func seeLaterGroup(t *testing.T, key string) *seen {
	t.Helper()

	s := see(t)
	s.put(laterKeys+"checkpoint/a", `{"sequence_number":5}`)
	s.put(laterKeys+"checkpoint/b", `{"sequence_number":7}`)
	s.put(laterKeys+"skipped/a/3", `{"error":"invalid"}`)
	s.put(laterKeys+"control/partitions", `{"partitions":["a"]}`)
	s.put(laterKeys+key, laterRecords()[key])

	return s
}

func TestLaterFormat_CommandsRefuseGroup(t *testing.T) {
	t.Parallel()

	for key := range laterRecords() {
		t.Run(key, func(t *testing.T) {
			t.Parallel()
			s := seeLaterGroup(t, key)
			before := s.recordsOf("local/tenants/later")
			line := fileWith(t, `{"group":"local/tenants/later","partition":"a","sequence_number":1}`)

			for _, command := range []string{
				"checkpoint delete GROUP --removed", "checkpoint delete GROUP a", "checkpoint export GROUP",
				"checkpoint import GROUP " + line, "checkpoint import GROUP " + line + " --any-group",
				"checkpoint list GROUP", "checkpoint reset GROUP --all --to earliest --force",
				"checkpoint truncate GROUP a --after 1", "event forget GROUP --all", "event skip GROUP a 6",
				"group delete GROUP", "group show GROUP", "group stuck-after GROUP 1h", "member cordon GROUP x --force",
				"partition list GROUP", "partition pause GROUP --all", "partition remove GROUP a", "partition retry GROUP a",
			} {
				r := s.operate(strings.Replace(command, "GROUP", "tenants/later", 1))

				r.require(t, exitFailure, key, "needs a later version of Tenure: upgrade this program")
				require.Empty(t, r.stdout, command)
			}

			require.Equal(t, before, s.recordsOf("local/tenants/later"))
		})
	}
}

func TestLaterFormat_DoctorOnlyAdvisesUpgrade(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // Doctor watches the owners for eight seconds.
	t.Parallel()
	s := seeLaterGroup(t, "control/partitions")

	var findings []struct{ Severity, About, What string }
	require.NoError(t, json.Unmarshal([]byte(s.operate("doctor -o json").stdout), &findings))

	var about []string
	for _, f := range findings {
		if f.About == "local/tenants/later" {
			about = append(about, f.Severity+": "+f.What)
		}
	}

	require.Len(t, about, 1)
	require.Regexp(t, "^problem: .*control/partitions.* needs a later version of Tenure", about[0])
}

// A group in which no record is valid for this version must not be taken for another program's keys, and hidden.
func TestLaterFormat_GroupIsListedWithoutCounts(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(laterKeys+"control/kind", laterRecords()["control/kind"])

	table := s.succeed("group list").stdout
	require.Regexp(t, `(?m)^local/tenants/later +- +- +- +- +needs a later version of Tenure$`, table)
	require.Contains(t, s.succeed("group list -o json").stdout, `"later_format": true`)
}
