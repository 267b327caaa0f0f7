package monitor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

const (
	// changeTimeout bounds a change. The page waits a little longer.
	changeTimeout = 10 * time.Second

	// undoTimeout bounds the attempt to undo a change whose outcome is unknown.
	undoTimeout = 10 * time.Minute

	// maxChangeBytes bounds the body of a request.
	maxChangeBytes = 64 << 10
)

// changeRequest is the body of a request to /change.
type changeRequest struct {
	control.Change

	Group   string `json:"group"`
	Owner   string `json:"owner"`   // for release: the partition's owner on the page
	Seconds int64  `json:"seconds"` // until the change ends automatically; 0 means never
}

// rejectf returns an error for a request that cannot succeed.
func rejectf(format string, args ...any) error {
	return problem.Misuse(fmt.Sprintf(format, args...), "")
}

// handle returns the handler for /login and /change. It rejects cross-origin requests, which browsers would send with
// the user's client certificate.
func (p *Page) handle(do func(who string, request *http.Request) error) http.Handler {
	return http.NewCrossOriginProtection().Handler(http.HandlerFunc(
		func(response http.ResponseWriter, request *http.Request) {
			who, err := p.Logins.name(request)
			if err != nil {
				p.Logins.Log.Warn("login refused", zap.String("from", request.RemoteAddr), zap.Error(err))
				http.Error(response, err.Error(), http.StatusUnauthorized)
				return
			}

			// The server's timeouts are meant for unauthenticated clients. Changes have their own timeouts.
			connection := http.NewResponseController(response)
			_ = errors.Join(connection.SetReadDeadline(time.Time{}), connection.SetWriteDeadline(time.Time{}))

			if err = do(who, request); err != nil {
				status := http.StatusServiceUnavailable
				if _, known := errors.AsType[*problem.Error](err); known || errors.Is(err, tenure.ErrInvalidArgument) {
					status = http.StatusBadRequest
				}

				http.Error(response, err.Error(), status)
				return
			}

			writeJSON(response, map[string]string{"name": who})
		}))
}

func writeJSON(response http.ResponseWriter, value any) {
	response.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(response).Encode(value) //nolint:errchkjson // The page may have been closed.
}

func (p *Page) change(who string, request *http.Request) error {
	if kind, _, err := mime.ParseMediaType(request.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return rejectf("the Content-Type must be application/json")
	}

	var r changeRequest
	decoder := json.NewDecoder(http.MaxBytesReader(nil, request.Body, maxChangeBytes))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&r); err != nil {
		return rejectf("the request cannot be decoded: %v", err)
	}

	group, err := p.Read(r.Group)
	if err != nil {
		return rejectf("%v", err)
	}

	now := p.Groups.Of(group)
	if now == nil {
		return rejectf("there is no group %s", r.Group)
	}

	ctx, cancel := context.WithTimeout(request.Context(), changeTimeout)
	defer cancel()

	if r.Seconds < 0 || r.Seconds > int64(365*24*time.Hour/time.Second) {
		return rejectf("a change can last up to a year, not %d s", r.Seconds)
	}

	r.SetBy = who
	r.ExpiresAt = time.Time{}
	if r.Seconds > 0 {
		r.ExpiresAt = time.Now().Add(time.Duration(r.Seconds) * time.Second)
	}

	// If the partition has moved since the page showed it, a release would interrupt an owner that the operator has not
	// chosen.
	for _, id := range r.Names {
		if owner := now.Snapshot.Ownerships[id].OwnerID; r.Action == "release" && owner != r.Owner {
			return rejectf("partition %s has moved: its owner is %q now", id, owner)
		}
	}

	err = r.Apply(ctx, p.Store, now.Snapshot)
	if errors.Is(err, tenure.ErrOutcomeUnknown) {
		// The transaction may still be on its way. If the operator has canceled the change or is told that it failed, and
		// etcd then applied it, a partition would, for example, be paused without anyone knowing. So undo it.
		undoing, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
		defer cancel()

		if undoErr := r.Undo(undoing, p.Store, now.Snapshot); undoErr != nil {
			return fmt.Errorf("etcd has not responded, and may still make the change: %w", undoErr)
		}
	}

	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("etcd has not responded within %v; nothing was changed", changeTimeout)
	case err != nil:
		return err
	}

	p.Logins.Log.Info("changed", zap.String("by", who), zap.Stringer("group", group), zap.String("action", r.Action),
		zap.Strings("names", r.Names), zap.String("to", r.OwnerID), zap.String("reason", r.Reason))
	return nil
}

func hasPartition(v *inspect.View, id string) bool {
	return slices.ContainsFunc(v.Partitions, func(of inspect.Partition) bool { return of.ID == id })
}
