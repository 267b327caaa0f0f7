package operatorcmd

import (
	"errors"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
)

// This file is what exports and imports share.

const blobHelp = `
A copy from or to a container leaves equal checkpoints alone, and changes nothing if any checkpoint
would move back, unless you add --allow-rewind. Do not repeat it after the migration: once you have
reset a checkpoint, or the hub was recreated, it can pass over events.

Pass the URL of the container as FILE. The command authenticates with the account key or SAS token
in AZURE_STORAGE_CONNECTION_STRING or, if that is unset, with this machine's Azure identity. The URL
may also include a SAS token, but other users of this machine can then see it in the process list.
`

const allowRewindUsage = "for a container: also copy checkpoints that are behind those that they replace"

// blobLimit is the time limit for reading or writing a container.
const blobLimit = 5 * time.Minute

// isContainer reports whether FILE is the URL of a container.
func isContainer(file string) bool {
	return strings.HasPrefix(file, "https://") || strings.HasPrefix(file, "http://")
}

func openBlobs(a *cli.App, address string) (*transfer.Container, error) {
	hosts, err := tokenhosts.Read(a.Lookup.Get)
	if err != nil {
		return nil, err
	}

	container, err := transfer.OpenContainer(address, a.Lookup.Get("AZURE_STORAGE_CONNECTION_STRING"), hosts)
	switch {
	case errors.Is(err, tokenhosts.ErrUnlisted):
		return nil, &problem.Error{Kind: problem.Usage, What: "there are no credentials for the container", Err: err,
			Do: advice.Text("Check its host, or set AZURE_STORAGE_CONNECTION_STRING. " + tokenhosts.Advice)}
	case err != nil:
		return nil, &problem.Error{Kind: problem.Usage, What: "FILE is not a container", Err: err}
	}

	return container, nil
}
