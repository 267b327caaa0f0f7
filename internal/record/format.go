package record

import (
	"errors"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
)

// format is the latest format that this version can read. Records of format 1 do not state it.
const format = 1

// CheckFormat returns an error unless this version can read a record. The error is a [*tenure.RecordError] without a
// key, and wraps [tenure.ErrLaterFormat] if the record states a later format.
//
// Call it before judging the other fields. A later format may omit them or change their types, and the record would
// then count as corrupt, which operators are advised to delete.
//
// Only four records can state a format: a checkpoint, the group's kind, and the heads of its list and of its abandoned
// partitions. Members replace or ignore any other record that they cannot decode, so the field would not protect it.
func CheckFormat(value []byte) error {
	stated, err := Decode[struct {
		Format int `json:"format"`
	}](value)
	if stated.Format > format {
		return &tenure.RecordError{Field: "format", Value: strconv.Itoa(stated.Format), Err: tenure.ErrLaterFormat}
	}

	return err
}

// RefuseLater returns an error if a record states a later format, and nil if it is valid, corrupt or missing.
func RefuseLater(kv *mvccpb.KeyValue) error {
	if kv == nil {
		return nil
	}

	if err := CheckFormat(kv.Value); errors.Is(err, tenure.ErrLaterFormat) {
		return Corrupt(kv, err)
	}

	return nil
}
