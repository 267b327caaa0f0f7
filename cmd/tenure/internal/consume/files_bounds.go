package consume

import (
	"context"
	"sync"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// boundedFiles is the stream of [Files] with bounds, for --exit-at-end.
type boundedFiles struct {
	consumer.Stream[line]

	files *Files
	known sync.Map // by file, the tenure.Position from which the next call counts lines
}

func newBoundedFiles(files *Files, stored []tenure.Checkpoint) *boundedFiles {
	b := &boundedFiles{Stream: files.stream(), files: files}
	for _, c := range stored {
		b.known.Store(c.PartitionID, c.Position)
	}

	return b
}

// Source implements [consumer.Stream].
func (b *boundedFiles) Source() consumer.Source {
	source := b.Stream.Source()
	source.Bounds = b.bounds

	// Each fetch checks that its file is still the same.
	source.ChecksGeneration = true

	return source
}

// bounds ends at a file's last complete line.
func (b *boundedFiles) bounds(ctx context.Context, name string) (consumer.Bounds, error) {
	known, _ := b.known.Load(name)
	from, _ := known.(tenure.Position)

	end, err := b.files.end(ctx, name, from)
	if err != nil {
		// If the file was replaced and we kept its old end, no reset could make the next call succeed.
		b.known.Delete(name)
		return consumer.Bounds{}, err
	}

	b.known.Store(name, end)
	return consumer.Bounds{Earliest: tenure.Earliest(), Latest: end}, nil
}
