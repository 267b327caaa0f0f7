//go:build integration

package surface_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each of these tests makes several edits in one tree, because each tree has to be compiled. Some edits are compatible,
// and must not be reported.

func TestSeeded_BreaksGoAPI(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "api")

	// A variable is renamed. Marking it as unstable only now does not help.
	tr.replace(t, "balancer/directory.go", `\bErrNoAddress\b`, "ErrWithoutAddress")
	tr.replace(t, "api_stability_test.go", `"job.WithLedger",`, `$0 "balancer.ErrNoAddress",`)

	// A method gets another parameter.
	tr.replace(t, "balancer/health/server.go", `Remove\(name string\)`, "Remove(name string, _ bool)")

	// A stable and an unstable field are renamed. The options of consumers and jobs embed both.
	tr.replace(t, "balancer/options.go", `(\t|filled\.)(Grace|Store)\b`, "${1}Other$2")
	tr.replace(t, "balancer/membership.go", `options\.Grace\b`, "options.OtherGrace")
	tr.replace(t, "balancer/member.go", `options\.Store\b`, "options.OtherStore")
	tr.replace(t, "consumer/end.go", `options\.Store\b`, "options.OtherStore")

	// An alias gets another type argument.
	tr.replace(t, "consumer/eventhubs/stream.go", `(type Event = )(.*)`, "${1}consumer.Event[[]byte]; type own = $2")
	tr.replace(t, "consumer/eventhubs/reader.go", `\bEvent(,|\{| \{)`, "own$1")

	// A package is removed.
	files, err := filepath.Glob(filepath.Join(tr.root, "consumer/tenuretest/*.go"))
	require.NoError(t, err)
	for _, file := range files {
		tr.edited["consumer/tenuretest/"+filepath.Base(file)] = ""
	}

	requireBreaks(t, compareGoAPI(t, baselineTree(t), tr), map[string]excuses{
		"Go name balancer.ErrNoAddress":  {step: "`balancer.ErrNoAddress`", nearMiss: "`ErrNoAddress`"},
		"Go name health.Server.Remove":   {step: "`health.Server.Remove`", nearMiss: "`health.Handler.Remove`"},
		"Go name balancer.Options.Grace": {step: "`balancer.Options.Grace`", nearMiss: "`balancer.Options`"},
		"Go name eventhubs.Event":        {step: "`eventhubs.Event`", nearMiss: "`consumer.Event`"},
		"Go name github.com/tenure-go/tenure/consumer/tenuretest": {
			step: "`github.com/tenure-go/tenure/consumer/tenuretest`", nearMiss: "`github.com/tenure-go/tenure/consumer`",
		},
	})
}

func TestSeeded_BreaksFlags(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "flags")

	const commands = "cmd/tenure/internal/cli/consumercmd/"
	const root = "cmd/tenure/internal/cli/rootcmd/"

	// A flag is renamed in all commands that have it, and another in only one.
	tr.replace(t, commands+"memberflags.go", `"grace", 0`, `"grace-period", 0`)
	tr.replace(t, commands+"peek.go", `"from", "earliest"`, `"start", "earliest"`)

	// Flags lose a shorthand, a default and a type.
	tr.replace(t, commands+"peek.go", `"count", "n"`, `"count", ""`)
	tr.replace(t, commands+"consume.go", `"buffer", 64`, `"buffer", 32`)
	tr.replace(t, commands+"peek.go", `Int64Var\(&f.window.Last,`, `Duration(`)

	// A command is renamed. Its flags are not breaks of their own.
	tr.replace(t, root+"demo.go", `(Use: +)"demo`, `$1"show`)

	// These keep working: a renamed command with an alias, and a deprecated flag.
	tr.replace(t, root+"version.go", `Use: +"version",`, `Use: "about", Aliases: []string{"version"},`)
	tr.replace(t, commands+"peek.go", `"wait for new events"\)`, `$0; _ = flags.MarkDeprecated("follow", "use tail")`)

	requireBreaks(t, compareWithBaseline(t, readFlags, tr), map[string]excuses{
		"flag --grace of tenure consume":  {step: "`--grace`", nearMiss: "`--grace-period`"},
		"flag --grace of tenure run":      {step: "`--grace`", nearMiss: "--grace"},
		"flag --from of tenure peek":      {step: "`tenure peek` has no `--from`", nearMiss: "`--from`"},
		"flag --count of tenure peek":     {step: "`tenure peek --count`", nearMiss: "`tenure peek --counts`"},
		"flag --buffer of tenure consume": {step: "`--buffer`", nearMiss: "`--buf`"},
		"flag --last of tenure peek":      {step: "`--last`", nearMiss: "`tenure peek`"},
		"command tenure demo":             {step: "`tenure demo`", nearMiss: "`tenure demo --dev`"},
	})
}

func TestSeeded_BreaksVariables(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "variables")

	const command = "cmd/tenure/internal/"

	// A global flag is renamed, and with it its variable. Another flag stays, but one command ignores its variable.
	tr.replace(t, command+"cli/app.go", `"log-format"`, `"log-style"`)
	tr.replace(t, command+"cli/consumercmd/serve.go", `\[\]string\{"ttl", `, `[]string{`)

	// Variables of the library, of workers and of a running command are renamed.
	tr.replace(t, "etcdstore/etcdenv/environment.go", `e.text\("address"\)`, `e.text("host")`)
	tr.replace(t, command+"supervise/worker.go", `"FENCE"`, `"FENCING_TOKEN"`)
	tr.replace(t, command+"hubconn/hubconn.go", `"EVENTHUB_CONNECTION_STRING_FILE"`, `"EVENTHUB_FILE"`)

	requireBreaks(t, compareWithBaseline(t, readVariables, tr), map[string]excuses{
		"variable TENURE_LOG_FORMAT of tenure": {step: "`TENURE_LOG_FORMAT`", nearMiss: "`--log-format`"},
		"variable TENURE_TTL of tenure serve":  {step: "`tenure serve` ignores `TENURE_TTL`", nearMiss: "`TENURE_TTL`"},
		"variable TENURE_ADDRESS of etcdenv":   {step: "`TENURE_ADDRESS`", nearMiss: "`TENURE_ADDR`"},
		"variable TENURE_WORKER_FENCE":         {step: "`TENURE_WORKER_FENCE`", nearMiss: "`TENURE_WORKER_`"},
		"variable EVENTHUB_CONNECTION_STRING_FILE": {
			step: "`EVENTHUB_CONNECTION_STRING_FILE`", nearMiss: "`EVENTHUB_CONNECTION_STRING`",
		},
	})
}

func TestSeeded_BreaksMetrics(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "metrics")

	// A metric is renamed in the source and the documentation, and another only in the source.
	tr.replace(t, "balancer/metrics.go", `"tenure_partitions"`, `"tenure_phases"`)
	tr.replace(t, "docs/reference.md", "`tenure_partitions`", "`tenure_phases`")
	tr.replace(t, "cmd/tenure/internal/monitor/metrics.go", `"group_parts_failed"`, `"group_parts_lost"`)

	// A label is renamed.
	tr.replace(t, "docs/reference.md", "`process_id`", "`pid`")

	requireBreaks(t, compareWithBaseline(t, readMetrics, tr), map[string]excuses{
		"metric tenure_partitions": {step: "`tenure_partitions`", nearMiss: "`tenure_partitions_owned`"},
		"metric tenure_monitor_group_parts_failed": {
			step: "`tenure_monitor_group_parts_failed`", nearMiss: "`group_parts_failed`",
		},
		"label process_id of tenure_member_info": {step: "`tenure_member_info`: `process_id`", nearMiss: "`process_id`"},
	})
}

func TestSeeded_BreaksAlerts(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "alerts")

	tr.replace(t, "deploy/chart/files/alerts.yaml", `alert: TenurePartitionsStuck`, `alert: TenureStuck`)

	requireBreaks(t, compareWithBaseline(t, readAlerts, tr), map[string]excuses{
		"alert TenurePartitionsStuck": {step: "`TenurePartitionsStuck`", nearMiss: "`TenureStuck`"},
	})
}

func TestSeeded_BreaksJSONFields(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "json")

	// Fields lose their name, their type, and the guarantee that they are present. Other objects keep "partitions".
	tr.replace(t, "docs/json.md", "`partitions` \\| integer", "`partition_count` | integer")
	tr.replace(t, "docs/json.md", "`share` \\| number", "`share` | string")
	tr.replace(t, "docs/json.md", "`severity` \\| string \\|", "$0 if it is ok")

	// A field that could be omitted is now always present, which breaks no script.
	tr.replace(t, "docs/json.md", "(`job` \\| boolean \\|) if false", "$1")

	requireBreaks(t, compareWithBaseline(t, readJSONFields, tr), map[string]excuses{
		"JSON field partitions of Group": {step: "`partitions` of `Group`", nearMiss: "`partitions` of `Member`"},
		"JSON field share of Load":       {step: "`share` of `Load`", nearMiss: "`share`"},
		"JSON field severity of Finding": {step: "`severity` of `Finding`", nearMiss: "`severity`\n- `Finding`"},
	})
}

func TestSeeded_BreaksLogFields(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "logs")

	tr.replace(t, "docs/logs.md", "`owner` \\|", "`member` |")
	tr.replace(t, "docs/logs.md", "`reason` \\| string", "`reason` | strings")

	requireBreaks(t, compareWithBaseline(t, readLogFields, tr), map[string]excuses{
		"log field owner":  {step: "Logs have no `owner`.", nearMiss: "Logs have no `owners`."},
		"log field reason": {step: "The log field `reason` is a list.", nearMiss: "`Move` has no `reason`."},
	})
}

func TestSeeded_BreaksChartValues(t *testing.T) {
	t.Parallel()
	tr := seededTree(t, "chart")

	const schema, values = "deploy/chart/values.schema.json", "deploy/chart/values.yaml"

	// A value is renamed, with all values below it, and another gets a new default.
	tr.replace(t, schema, `"serviceMonitor"`, `"scraping"`)
	tr.replace(t, values, `(?m)^serviceMonitor:`, `scraping:`)
	tr.replace(t, values, `preStopSeconds: 5`, `preStopSeconds: 10`)

	// The schema rejects values that it has accepted.
	tr.replace(t, schema, `\["integer", "null"\]`, `"integer"`)
	tr.replace(t, schema, `"minimum": 60`, `"minimum": 120`)
	tr.replace(t, schema, `("hosts": \{"type": "array", "items": \{"type": )"string"`, `$1"object"`)

	// It also accepts more, which breaks no file of values.
	tr.replace(t, schema, `"StatefulSet"`, `$0, "DaemonSet"`)
	tr.replace(t, schema, `, "maximum": 65535`, ``)

	requireBreaks(t, compareWithBaseline(t, readChartValues, tr), map[string]excuses{
		"chart value serviceMonitor":        {step: "`serviceMonitor`", nearMiss: "`serviceMonitor.enabled`"},
		"chart value fleet.preStopSeconds":  {step: "`fleet.preStopSeconds`", nearMiss: "`preStopSeconds`"},
		"chart value fleet.ttlSeconds":      {step: "`fleet.ttlSeconds`", nearMiss: "`fleet`"},
		"chart value stuckAfterSeconds":     {step: "`stuckAfterSeconds`", nearMiss: "`--stuck-after`"},
		"chart value monitor.ingress.hosts": {step: "`monitor.ingress.hosts`", nearMiss: "`ingress.hosts`"},
	})
}

func TestSeeded_OnlyNewUpgradeStepsCount(t *testing.T) {
	t.Parallel()

	before := seededTree(t, "earlier-changelog")
	before.edited["CHANGELOG.md"] = "### Upgrading from 0.1\n\n- An earlier step\n  about `a`.\n"

	after := seededTree(t, "later-changelog")
	after.edited["CHANGELOG.md"] = strings.Join([]string{
		"### Added",
		"- Not a step about `b`.",
		"### Upgrading from 0.2",
		"A paragraph",
		"about `c`.",
		"```sh",
		"# A comment about `d`",
		"```",
		"<!-- - Users do not see `e`. -->",
		"#### The chart",
		"1. An item",
		"   about `f`.",
		"2. An item about `g`.",
		"## 0.2.0",
		"Not a step about `h`.",
		"### Upgrading from 0.1",
		"* An earlier step about `a`.",
	}, "\n")

	require.Equal(t, []string{"A paragraph about `c`.", "An item about `f`.", "An item about `g`."},
		newSteps(t, before, after))
}

func compareWithBaseline(t *testing.T, read reader, tr tree) []breakage {
	t.Helper()

	return compare(read(t, baselineTree(t)), read(t, tr))
}

// excuses has a step that excuses a break, and a similar step that must not.
type excuses struct{ step, nearMiss string }

// requireBreaks checks that exactly the wanted breaks were found, and that only the right step excuses each.
func requireBreaks(t *testing.T, breaks []breakage, want map[string]excuses) {
	t.Helper()

	stepsWith := func(text string) []string {
		tr := seededTree(t, "changelog")
		tr.replace(t, "CHANGELOG.md", `\z`, "\n### Upgrading from the baseline\n\n- "+text+"\n")
		return newSteps(t, baselineTree(t), tr)
	}

	for _, b := range breaks {
		excuse, isWanted := want[b.String()]
		if !assert.True(t, isWanted, "false alarm: %s: %s", b.key, b.what) {
			continue
		}

		only := []breakage{b}
		assert.Contains(t, complaint(only, nil), b.String())
		assert.NotEmpty(t, complaint(only, stepsWith(excuse.nearMiss)), "%q must not excuse %s", excuse.nearMiss, b.key)
		assert.Empty(t, complaint(only, stepsWith(excuse.step)), "%q must excuse it", excuse.step)

		delete(want, b.String())
	}

	assert.Empty(t, want, "these breaks were not found")
}
