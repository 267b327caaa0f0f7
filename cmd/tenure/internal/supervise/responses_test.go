package supervise

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// These programs close descriptor 3 after their last line, and exit when descriptor 4 has reached EOF.
func TestDescriptors_WorkerReadsResponsesUntilEOF(t *testing.T) {
	t.Parallel()
	const stream = `const fs = require("node:fs"), readline = require("node:readline");
		readline.createInterface({ input: fs.createReadStream(null, { fd: 4 }) }).on("line", (l) => console.log(l));
		fs.writeSync(3, '{"sequence_number":1}\n'); fs.closeSync(3);`
	for name, program := range map[string][]string{
		"shell": {"sh", "-c", `trap : TERM; echo '{"sequence_number":1}' >&3; exec 3>&-
			while read line; do echo "$line"; done <&4`},
		"a child": {"sh", "-c", `trap : TERM; echo '{"sequence_number":1}' >&3; exec 3>&-
			sh -c 'while read line; do echo "$line"; done <&4'; exit 0`},
		"python": {"python3", "-uc", `
import signal, threading
def watch():
    for response in open(4):
        print(response, end="")
signal.signal(signal.SIGTERM, lambda *_: None)
threading.Thread(target=watch).start()
reports = open(3, "w", buffering=1)
print('{"sequence_number":1}', file=reports)
reports.close()`},
		"node": {"node", "-e", stream + `process.on("SIGTERM", () => {});`},
		"node exit": {"node", "-e", stream + `const exit = () => process.exit(0);
			process.on("SIGTERM", exit); setTimeout(exit, 500)`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if program[0] != "sh" {
				testkit.SkipUnlessIntegration(t) // The worker needs another interpreter.
			}
			path, err := exec.LookPath(program[0])
			require.NoError(t, err)
			for _, job := range []bool{true, false} {
				w := startHandle(t, newFakePartition("0"), func(output *Output) Options {
					o := options(t, output, path, program[1:]...)
					o.Finishes = job
					return o
				})
				w.awaitLine("durable 1")
				if job {
					require.NoError(t, w.result())
					continue
				}
				w.drain()
				require.ErrorIs(t, w.result(), ErrStopped)
			}
		})
	}
}

// A worker that does more than read its responses gets all of them.
func TestDescriptors_NoEarlyEOF(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `for i in 1 2 3; do echo "{\"sequence_number\":$i}" >&3; read line <&4
		echo "$line"; sleep 1.5; done`)
	require.NoError(t, w.result())
	w.awaitLine("durable 3")
}
