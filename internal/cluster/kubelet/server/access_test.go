//go:build linux

package server

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	authenticationv1 "k8s.io/api/authentication/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// reviewer is an API that knows the token "scraper", whose user has one permission, such as "get nodes/metrics".
func reviewer(t *testing.T, permission string) kubernetes.Interface {
	const scraper = "system:serviceaccount:monitoring:scraper"
	api := http.NewServeMux()
	api.HandleFunc("POST /apis/authentication.k8s.io/v1/tokenreviews", func(w http.ResponseWriter, r *http.Request) {
		var review authenticationv1.TokenReview
		json.NewDecoder(r.Body).Decode(&review)
		review.Status.Authenticated = review.Spec.Token == "scraper"
		review.Status.User.Username = scraper
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(review)
	})
	api.HandleFunc("POST /apis/authorization.k8s.io/v1/subjectaccessreviews",
		func(w http.ResponseWriter, r *http.Request) {
			var review authorizationv1.SubjectAccessReview
			json.NewDecoder(r.Body).Decode(&review)
			asked := review.Spec.ResourceAttributes
			review.Status.Allowed = review.Spec.User == scraper && asked.Name == "node1" &&
				asked.Verb+" "+asked.Resource+"/"+asked.Subresource == permission
			w.Header().Set("Content-Type", "application/json")
			json.NewEncoder(w).Encode(review)
		})
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)
	return kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL})
}

func TestTheAPIDecidesWhatATokenMayDo(t *testing.T) {
	const exec = "/exec/ns/web/main"
	for _, c := range []struct {
		token, permission, method, path string
		webSocket                       bool
		want                            int
	}{
		{"scraper", "get nodes/metrics", "GET", "/metrics/resource", false, http.StatusOK},
		{"scraper", "get nodes/stats", "GET", "/stats/summary", false, http.StatusOK},
		{"scraper", "get nodes/pods", "GET", "/pods", false, http.StatusOK},
		{"scraper", "get nodes/proxy", "GET", "/pods", false, http.StatusOK},
		{"scraper", "get nodes/metrics", "GET", "/pods", false, http.StatusForbidden},
		{"scraper", "", "GET", "/metrics", false, http.StatusForbidden},
		{"scraper", "get nodes/metrics", "GET", "/metrics/../exec/ns/web/main", false, http.StatusTemporaryRedirect},
		{"scraper", "create nodes/proxy", "POST", exec, false, http.StatusNotFound}, // there is no such pod
		{"scraper", "create nodes/proxy", "GET", exec, true, http.StatusNotFound},
		{"scraper", "get nodes/proxy", "POST", exec, false, http.StatusForbidden},
		{"scraper", "get nodes/proxy", "GET", exec, true, http.StatusForbidden},
		{"forged", "get nodes/metrics", "GET", "/metrics", false, http.StatusUnauthorized},
		{"", "get nodes/metrics", "GET", "/metrics", false, http.StatusUnauthorized},
		{"", "", "GET", "/healthz", false, http.StatusOK},
	} {
		s := Server{Pods: measuredPods{}, NodeName: "node1", Client: reviewer(t, c.permission),
			Log: slog.New(slog.DiscardHandler)}
		r := httptest.NewRequest(c.method, c.path, nil)
		if c.token != "" {
			r.Header.Set("Authorization", "Bearer "+c.token)
		}
		if c.webSocket {
			r.Header.Set("Connection", "Upgrade")
			r.Header.Set("Upgrade", "websocket")
		}
		w := httptest.NewRecorder()
		s.newHandler(nil).ServeHTTP(w, r)
		if w.Code != c.want {
			t.Errorf("%s %s with token %q and permission %q: %d, want %d\n%s", c.method, c.path, c.token, c.permission, w.Code,
				c.want, w.Body)
		}
	}
}
