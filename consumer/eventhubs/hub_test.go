package eventhubs_test

import (
	"bufio"
	"log"
	"os"
	"strings"

	"github.com/tenure-go/tenure/integration/testkit"
)

// startHub runs a fake hub with three events, for the example.
func startHub() (connectionString string, stop func()) {
	hub := testkit.Command("go", "run", "github.com/tenure-go/tenure/integration/internal/hubsim/serve", "-events", "3")
	hub.Stderr = os.Stderr
	stdin, err := hub.StdinPipe()
	if err != nil {
		log.Fatal(err)
	}
	stdout, err := hub.StdoutPipe()
	if err != nil {
		log.Fatal(err)
	}
	if err := hub.Start(); err != nil {
		log.Fatal(err)
	}
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		log.Fatal(err)
	}
	return strings.TrimSpace(line), func() {
		_ = stdin.Close()
		if err := hub.Wait(); err != nil {
			log.Fatal(err)
		}
	}
}
