package kafkastream

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

type page = consumer.Page[*kgo.Record]

// fetchBytes limits a fetch, before decompression. The broker still sends a larger batch if it comes first, and each
// client fetches only one partition, so no record is too large.
const fetchBytes = 64 << 10

// Open starts reading a partition after a position, which the consumer has checked against the bounds.
func (s *Stream) Open(
	_ context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[*kgo.Record], error) {
	number, err := parsePartition(p.ID)
	if err != nil {
		return nil, err
	}

	// With the leader epoch of the last record, the client asks the broker whether that record is still in the log.
	next := kgo.NewOffset().At(after.SequenceNumber() + 1).WithEpoch(epochOf(after))

	// The program's own options come later, so they can change the limit.
	options := append([]kgo.Opt{kgo.FetchMaxPartitionBytes(fetchBytes)}, s.options...)

	client, err := kgo.NewClient(append(options,
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{s.topic: {number: next}}),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()), // The consumer decides what follows an offset that is out of range.
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(),
	)...)
	if err != nil {
		return nil, err
	}
	return &reader{client: client, after: after}, nil
}

// positionOf returns the position of a record. Its leader epoch is -1 if it is unknown.
func positionOf(offset int64, epoch int32) tenure.Position {
	if epoch < 0 {
		return tenure.At(offset)
	}
	return tenure.At(offset).WithOffset(fmt.Sprintf("%d@epoch%d", offset, epoch))
}

// epochOf returns the leader epoch of a position, or -1 if it has none, as after a reset.
//
// An epoch counts only for the record that it was stored with. If an operator edits the sequence number of a checkpoint
// and we kept its epoch, a healthy log would look truncated.
func epochOf(at tenure.Position) int32 {
	text, isSameRecord := strings.CutPrefix(at.Offset(), fmt.Sprintf("%d@epoch", at.SequenceNumber()))
	epoch, err := strconv.ParseInt(text, 10, 32)
	if !isSameRecord || err != nil {
		return -1
	}
	return int32(epoch)
}

type reader struct {
	client *kgo.Client
	after  tenure.Position // where it was opened
}

func (r *reader) Read(ctx context.Context, limit int) (page, error) {
	fetches := r.client.PollRecords(ctx, limit)
	if lost, ok := errors.AsType[*kgo.ErrDataLoss](fetches.Err()); ok {
		return page{}, &consumer.TruncatedError{Last: lost.ResetTo - 1}
	}
	if err := fetches.Err(); err != nil {
		return page{}, err
	}

	// The client looks the topic up by name, so it would not notice if it was recreated just after Bounds.
	for _, fetch := range fetches {
		if generation(fetch.Topics[0].TopicID) != r.after.Generation() {
			return page{}, kerr.InconsistentTopicID
		}
	}

	var p page
	for record := range fetches.RecordsAll() {
		// A broker that was restored from an old backup does not know our epoch, and the client then reads on. But
		// epochs never decrease within a log.
		if record.LeaderEpoch < epochOf(r.after) {
			return page{}, &consumer.TruncatedError{Last: r.after.SequenceNumber() - 1}
		}

		p.End = positionOf(record.Offset, record.LeaderEpoch)

		// The marker that ends a transaction is not an event. The page still ends after it, or the lag would stay at 1.
		if record.Attrs.IsControl() {
			continue
		}

		p.Events = append(p.Events, Event{
			Value:    record,
			Position: p.End,
			Key:      string(record.Key),
			Time:     record.Timestamp,
			Size:     len(record.Key) + len(record.Value),
		})
	}
	return p, nil
}

func (r *reader) Close() error {
	r.client.Close()
	return nil
}
