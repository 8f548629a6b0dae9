// Package fakemember lets a test's HTTP handler pass for a member. Clients ignore responses that could be a proxy's.
package fakemember

import (
	"encoding/json"
	"net/http"

	"pontoon/api"
)

// Handler returns a handler whose successful responses clients accept. For an error, h must call Refuse, or send an
// api.Error with a code and an outcome.
func Handler(h http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Kv-Revision", "1")
		h(w, r)
	})
}

// Refuse responds with a member's error.
func Refuse(w http.ResponseWriter, code api.Code) {
	w.WriteHeader(code.Status())
	problem := api.Error{Title: string(code), Status: code.Status(), Code: code, Outcome: api.OutcomeNotApplied}
	_ = json.NewEncoder(w).Encode(problem) // an error means that the client has left
}
