package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"time"
)

// simulateCRM starts a CRM in which each fetch takes a second, and finds two new contacts. It prints the mails that it
// is asked to send.
func simulateCRM() *httptest.Server {
	api := http.NewServeMux()

	api.HandleFunc("GET /contacts", func(w http.ResponseWriter, r *http.Request) {
		var n int
		if _, err := fmt.Sscanf(cmp.Or(r.FormValue("cursor"), "c_0"), "c_%x", &n); err != nil {
			http.Error(w, "invalid cursor", http.StatusBadRequest)
			return
		}

		select {
		case <-r.Context().Done():
			return
		case <-time.After(time.Second):
		}

		_ = json.NewEncoder(w).Encode(contactPage{ //nolint:errchkjson // It fails only if the client is gone.
			Contacts: []string{fmt.Sprint("contact ", n+1), fmt.Sprint("contact ", n+2)},
			Next:     fmt.Sprintf("c_%x", n+2),
		})
	})

	api.HandleFunc("POST /welcome", func(_ http.ResponseWriter, r *http.Request) {
		fmt.Println(r.FormValue("customer"), "welcomes", r.FormValue("contact"))
	})

	return httptest.NewServer(api)
}
