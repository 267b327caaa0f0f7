package monitor

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/connlimit"
)

// This file serves what a page shows, and bounds the work that anonymous clients can cause with that.

const (
	// refreshInterval is how often a look is taken again even if no group has changed.
	refreshInterval = 5 * time.Second

	// A look at a large group takes up to a second, and anyone can request it. It is therefore cached for cacheFactor
	// times as long as it took, up to maxCacheTime. Even beyond that, it is cached for minCacheFactor times as long, or
	// requests that have waited for it would each take another.
	cacheFactor    = 100
	minCacheFactor = 3
	maxCacheTime   = time.Second

	// maxResponses bounds the cached responses of one look.
	maxResponses = 16
)

// content is what a page shows. It has one of Groups, Group, Missing and Moved.
type content struct {
	Etcd   time.Time        `json:"etcd,omitzero"`    // when etcd last responded, if it does not respond now
	Banner *inspect.Finding `json:"banner,omitempty"` // what is wrong with etcd
	Loss   *lossNotice      `json:"loss,omitempty"`   // only with Groups

	Groups  *rows[groupRow] `json:"groups,omitempty"`
	Group   *groupContent   `json:"group,omitempty"`
	Missing *missing        `json:"missing,omitempty"`
	Moved   *place          `json:"moved,omitempty"` // the page must change its address to this
}

// look is one group, or the list of all, at one moment. All pages that show it share it.
type look struct {
	at      time.Time
	updates int // the groups' update count at that time
	etcd    inspect.Etcd
	banner  *inspect.Finding

	contentFor func(query) content

	took      time.Duration // including the responses, whose tables sort and index on demand
	responses map[query]encoded
}

// encoded is a [content] as compressed JSON.
type encoded struct {
	text []byte
	etag string
}

// stateCache holds the recent looks. The zero value is ready to use.
type stateCache struct {
	mu    sync.Mutex             // also held while a response is computed, so that pages cannot use all CPUs
	looks map[tenure.Group]*look // the zero value stands for all groups
}

// minLifetime returns how long the look is served even if the groups change.
func (l *look) minLifetime() time.Duration {
	// Each new filter adds to the time. Without a limit, a stream of them would keep the look forever.
	return min(max(min(cacheFactor*l.took, maxCacheTime), minCacheFactor*l.took), refreshInterval)
}

// state serves the content of a page. Pages ask for it several times a second.
func (p *Page) state(response http.ResponseWriter, request *http.Request) {
	q := queryOf(request.URL.Query())

	var group tenure.Group
	if q.name != "" {
		var err error
		if group, err = p.Read(q.name); err != nil {
			http.Error(response, err.Error(), http.StatusBadRequest)
			return
		}
	}

	now, isWanted := p.latest(request.Context(), group, q)
	if !isWanted {
		http.Error(response, "the request was canceled", http.StatusServiceUnavailable)
		return
	}

	connlimit.Charge(request.Context(), len(now.text))
	defer connlimit.Charge(request.Context(), 0)

	response.Header().Set("Content-Type", "application/json")
	response.Header().Set("Content-Encoding", "gzip")
	response.Header().Set("ETag", now.etag)

	// ServeContent responds with 304 if the page already has this etag.
	http.ServeContent(response, request, "", time.Time{}, bytes.NewReader(now.text))
}

// latest returns the response to a query for one of the groups, or for all. It returns false if ctx is canceled.
func (p *Page) latest(ctx context.Context, group tenure.Group, q query) (encoded, bool) {
	p.cache.mu.Lock()
	defer p.cache.mu.Unlock()

	// If we still worked for requests whose connections were evicted, a flood would pile them up at the mutex.
	if ctx.Err() != nil {
		return encoded{}, false
	}

	// Anyone can request any name. If we cached what is not a group's, the cache could fill the memory.
	switch {
	case q.name == "":
	case !p.Groups.has(group):
		absent := p.newLook()
		absent.contentFor = func(q query) content { return p.elsewhere(q, group) }

		return absent.respond(q), true
	case !isFullName(q.name, group):
		return encode(content{Moved: &place{Group: group.String(), Partition: q.partition}}), true
	}

	return p.lookAt(group).respond(q), true
}

// lookAt returns a recent look at a group, or at all for the zero value. The caller must hold the cache's mutex.
func (p *Page) lookAt(group tenure.Group) *look {
	if last := p.cache.looks[group]; last != nil {
		age := time.Since(last.at)
		isUnchanged := last.updates == p.Groups.count() && last.etcd.Since.Equal(p.Pulse.State().Since)

		if age < last.minLifetime() || (isUnchanged && age < refreshInterval) {
			return last
		}
	}

	// The collector may free the old look while we take the new one.
	delete(p.cache.looks, group)

	began := time.Now()
	next := p.newLook()

	// Show the groups as of etcd's last response. Ages that kept growing would make every member look stalled.
	at := began
	if next.etcd.Unavailable != nil {
		at = next.etcd.Last
	}

	if group == (tenure.Group{}) {
		next.contentFor = p.lookAtAll(at)
	} else {
		next.contentFor = p.lookAtGroup(group, at)
	}

	next.at = time.Now()
	next.took = next.at.Sub(began)
	p.cache.keep(group, next)

	return next
}

// newLook returns a look that has only the state of etcd.
func (p *Page) newLook() *look {
	l := &look{updates: p.Groups.count(), etcd: p.Pulse.State(), responses: make(map[query]encoded)}

	// Only a user who cannot write has a banner that depends on the groups.
	var all []*inspect.View
	if l.etcd.ReadOnly {
		all = p.Groups.All()
	}

	// The page shows all times in UTC.
	if banner := l.etcd.Banner(time.Now().UTC(), all...); banner.What != "" {
		banner.Do = p.Groups.completeSteps(banner.Do)
		l.banner = &banner
	}

	return l
}

// keep caches a look until it is of no more use. It refers to a whole view, so it must go even if no request follows.
func (c *stateCache) keep(group tenure.Group, l *look) {
	if c.looks == nil {
		c.looks = make(map[tenure.Group]*look)
	}

	c.looks[group] = l

	// The function must not refer to the look, or it would keep one that has been replaced.
	at := l.at
	time.AfterFunc(refreshInterval, func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		if latest := c.looks[group]; latest != nil && latest.at.Equal(at) {
			delete(c.looks, group)
		}
	})
}

// respond returns the response to a query.
func (l *look) respond(q query) encoded {
	if known, found := l.responses[q]; found {
		return known
	}

	began := time.Now()

	shown := l.contentFor(q)
	shown.Banner = l.banner
	if l.etcd.Unavailable != nil {
		shown.Etcd = l.etcd.Last
	}

	if len(l.responses) == maxResponses {
		clear(l.responses)
	}

	l.responses[q] = encode(shown)
	l.took += time.Since(began)

	return l.responses[q]
}

func encode(c content) encoded {
	var text bytes.Buffer
	compressed := gzip.NewWriter(&text)

	// Plain values always encode.
	_ = errors.Join(screen.WriteJSON(compressed, c, false), compressed.Close())

	return encoded{text: text.Bytes(), etag: fmt.Sprintf(`"%x"`, sha256.Sum256(text.Bytes()))}
}
