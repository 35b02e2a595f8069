package kube

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestARefusalLastsUntilTheObjectsHaveBeenRead(t *testing.T) {
	var r APIErrors
	for _, step := range []struct {
		query  string
		status int
		want   string
	}{
		{"watch=true&sendInitialEvents=true", http.StatusForbidden, "the account may not watch services"},
		{"limit=500", http.StatusForbidden, "the account may not list services, watch services"},
		{"watch=true", http.StatusOK, "the account may not list services"},
		{"watch=true&sendInitialEvents=true", http.StatusOK, "<nil>"},
	} {
		r.recordResponse(httptest.NewRequest(http.MethodGet, "/api/v1/services?"+step.query, nil),
			&http.Response{StatusCode: step.status}, nil)
		if got := fmt.Sprint(r.Err()); got != step.want {
			t.Errorf("after status %d for %s: got %q, want %q", step.status, step.query, got, step.want)
		}
	}
}
