package apiserver

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
)

func TestTheWatchOfAnOwnInformerLasts(t *testing.T) {
	timeouts := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		timeouts <- r.FormValue("timeoutSeconds")
		<-r.Context().Done()
	}))
	t.Cleanup(server.Close)
	client := kubernetes.NewForConfigOrDie(&rest.Config{Host: server.URL, WrapTransport: withLastingWatches})
	pods := cache.NewListWatchFromClient(client.CoreV1().RESTClient(), "pods", "", fields.Everything())
	go cache.NewSharedInformer(pods, &v1.Pod{}, 0).RunWithContext(t.Context())
	if got := <-timeouts; got != "2147483647" {
		t.Errorf("the watch ends after %q seconds", got)
	}
}

func TestOnlyWatchesWithoutAShortTimeoutLast(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.URL.RawQuery)
	}))
	defer server.Close()
	client := http.Client{Transport: withLastingWatches(server.Client().Transport)}
	for query, want := range map[string]string{
		"timeoutSeconds=400":            "timeoutSeconds=400",
		"timeoutSeconds=299&watch=true": "timeoutSeconds=299&watch=true",
		"timeout=10s&watch=true":        "timeout=10s&watch=true",
		"watch=true":                    "timeoutSeconds=2147483647&watch=true",
	} {
		response, err := client.Get(server.URL + "?" + query)
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := io.ReadAll(response.Body); string(got) != want {
			t.Errorf("%s has arrived as %s, want %s", query, got, want)
		}
		response.Body.Close()
	}
}
