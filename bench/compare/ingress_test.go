//go:build linux

package compare

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	casePattern = flag.String("cases", "", "regular expression that selects cases of TestIngress or TestGateway by name, "+
		"such as request,routes=1,clients=32,bytes=1024,protocol=http1-tls; default: all")
	httpEngine        = flag.String("http-engine", "minato", "the engine of minato's proxy: minato or standard")
	backendCongestion = flag.String("backend-congestion", "reno", "the backend's congestion control, such as bbr")
	window            = flag.Duration("window", 4*time.Second,
		"how long the requests to one proxy are measured in one round")
)

// protocol is how a client talks to a proxy.
type protocol struct {
	name, title string // for -cases, and for the tables
	tls         bool
	alpn        string
}

var (
	http1    = protocol{"http1", "HTTP/1.1", false, "http/1.1"}
	http1TLS = protocol{"http1-tls", "HTTP/1.1, TLS", true, "http/1.1"}
	http2TLS = protocol{"http2-tls", "HTTP/2, TLS", true, "h2"}
)

// TestIngress prints the CPU time of a request and of a TLS handshake, and the memory of an idle connection. Each
// proxy has one CPU; h2load and the backend (nginx) share the other one.
func TestIngress(t *testing.T) {
	needPrograms(t)
	pattern, err := regexp.Compile(*casePattern)
	if err != nil {
		t.Fatalf("read -cases: %v", err)
	}
	var names []string
	requests := selectCases(requestCases(), pattern, &names)
	handshakes := selectCases(handshakeCases(), pattern, &names)
	idle := selectCases(idleCases(t), pattern, &names)
	overQUIC := selectCases(http3Cases(), pattern, &names)
	if len(requests)+len(handshakes)+len(idle)+len(overQUIC) == 0 {
		t.Fatalf("-cases matches none of these:\n%s", strings.Join(names, "\n"))
	}
	proxies := httpProxies(t)
	raiseFileLimit(t)
	if len(requests) > 0 {
		findProgram(t, "h2load", "--version", "Debian's package nghttp2-client")
		t.Run("request", func(t *testing.T) { compareRequests(t, proxies, requests) })
	}
	if len(overQUIC) > 0 {
		t.Run("http3", func(t *testing.T) { compareHTTP3(t, proxies, overQUIC) })
	}
	if len(handshakes) > 0 {
		t.Run("handshake", func(t *testing.T) { compareHandshakes(t, proxies, handshakes) })
	}
	if len(idle) > 0 {
		t.Run("idle", func(t *testing.T) { compareIdle(t, proxies, idle) })
	}
}

// selectCases returns the cases that match, and adds the names of all cases to names.
func selectCases[C fmt.Stringer](all []C, pattern *regexp.Regexp, names *[]string) []C {
	for _, c := range all {
		*names = append(*names, c.String())
	}
	return slices.DeleteFunc(all, func(c C) bool { return !pattern.MatchString(c.String()) })
}

// samples has one figure for each round, by the name of the proxy.
type samples map[string][]float64

func (s samples) add(proxy string, v float64) { s[proxy] = append(s[proxy], v) }

// ratios are those within each round, so a slow round affects both of their sides.
func (s samples) ratios(proxy, base string) (all []float64) {
	for round, v := range s[base] {
		all = append(all, s[proxy][round]/v)
	}
	return all
}

// ratio is their median.
func (s samples) ratio(proxy, base string) string {
	if len(s[base]) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f", median(s.ratios(proxy, base)))
}

func (s samples) ratioWithRange(proxy, base string) string {
	all := s.ratios(proxy, base)
	if len(all) == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f (%.2f–%.2f)", median(all), slices.Min(all), slices.Max(all))
}

func printHeader(columns ...string) {
	fmt.Printf("\n| %s | |\n%s|\n", strings.Join(columns, " | "), strings.Repeat("|---", len(columns)+1))
}
