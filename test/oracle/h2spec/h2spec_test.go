package h2spec

import (
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/test/kit/proxyserver"
)

func TestHTTP2Conformance(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = io.WriteString(w, "all is well") // h2spec skips some tests for a shorter body
	}))
	t.Cleanup(backend.Close)
	at := proxyserver.Start(t, proxy.Config{}, backend.Listener.Addr().String(), model.HTTP).Secure
	c := &config.Config{Host: at.Addr().String(), Port: int(at.Port()), Path: "/", TLS: true, Insecure: true,
		Timeout: 5 * time.Second, MaxHeaderLen: 4000, Strict: true}
	run := 0
	for _, all := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
		all.Test(c)
		eachTest(all, func(result *spec.TestResult) {
			run++
			if result.Failed || result.Skipped {
				t.Errorf("%s %q: %v", result.TestCase.Parent.ID(), result.TestCase.Desc, result.Error)
			}
		})
	}
	if run < 140 {
		t.Errorf("only %d tests have run", run)
	}
}

func eachTest(g *spec.TestGroup, f func(*spec.TestResult)) {
	for _, test := range slices.Concat(g.Tests, g.StrictTests) {
		f(test.Result)
	}
	for _, group := range g.Groups {
		eachTest(group, f)
	}
}
