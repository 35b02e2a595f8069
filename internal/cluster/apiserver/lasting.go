package apiserver

import (
	"math"
	"net/http"
	"strconv"
	"strings"
)

// leastInformerSeconds is the shortest timeout that an informer gives its watch.
const leastInformerSeconds = 300

// lastingWatches keeps this process's watches open, unless they ask for a short time. Each new watch would scatter its
// objects over the pages that a burst has left, so that these never become free. The timeout only spreads watches over
// several servers and ends those that a proxy has lost, and this process has one server and no proxy.
type lastingWatches struct{ next http.RoundTripper }

func withLastingWatches(next http.RoundTripper) http.RoundTripper { return lastingWatches{next} }

func (l lastingWatches) WrappedRoundTripper() http.RoundTripper { return l.next }

func (l lastingWatches) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.Contains(r.URL.RawQuery, "watch=true") {
		return l.next.RoundTrip(r)
	}
	query := r.URL.Query()
	seconds, _ := strconv.Atoi(query.Get("timeoutSeconds"))
	if seconds >= leastInformerSeconds || seconds == 0 && !query.Has("timeout") {
		query.Set("timeoutSeconds", strconv.Itoa(math.MaxInt32)) // without one, the API would choose an hour at most
		query.Del("timeout")
		r = r.Clone(r.Context())
		r.URL.RawQuery = query.Encode()
	}
	return l.next.RoundTrip(r)
}
