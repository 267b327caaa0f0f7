package main

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The tests with processes are in integration/eventhubs/shipper_test.go.

func TestDeliver_DropsEventsOfLostPartition(t *testing.T) {
	// A batch has events of two partitions.
	var acked []string
	owned, lose := context.WithCancel(t.Context())
	defer lose()
	batch := []entry{
		{ID: "lost", owned: owned, ack: func() { acked = append(acked, "lost") }},
		{ID: "kept", owned: t.Context(), ack: func() { acked = append(acked, "kept") }},
	}

	// The destination is down until one of them is lost.
	accepted := make(chan []entry, 1)
	destination := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if owned.Err() == nil {
			lose()
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}

		var entries []entry
		assert.NoError(t, json.NewDecoder(r.Body).Decode(&entries))
		accepted <- entries
	}))
	defer destination.Close()

	// The retry has only the other one's event.
	(&pipeline{url: destination.URL}).deliver(t.Context(), batch)
	require.Equal(t, []entry{{ID: "kept"}}, <-accepted)
	require.Equal(t, []string{"kept"}, acked)
}

func TestPost_FailsOnRedirect(t *testing.T) {
	routes := http.NewServeMux()
	routes.Handle("/bulk", http.RedirectHandler("/login", http.StatusFound))
	routes.HandleFunc("/login", func(http.ResponseWriter, *http.Request) {})
	destination := httptest.NewServer(routes)
	defer destination.Close()

	err := (&pipeline{url: destination.URL + "/bulk"}).post(t.Context(), []entry{{ID: "1"}})
	require.ErrorContains(t, err, "302")
}
