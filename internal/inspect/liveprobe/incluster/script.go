package incluster

import (
	_ "embed"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/inspect/liveprobe"
)

//go:embed probe.sh
var probeScript string

// scriptCommand returns the busybox command line that runs the steps with probe.sh. All values are passed as arguments,
// so the shell never interprets them as code.
func scriptCommand(s liveprobe.Steps, delay time.Duration) []string {
	var addr, request, sni string
	if s.Addr.IsValid() {
		addr = s.Addr.String()
	}

	if s.URL != nil {
		request = s.HTTPRequest()
		if s.UsesTLS() {
			sni = s.URL.Hostname()
		}
	}

	seconds := func(d time.Duration) string { return strconv.Itoa(int(d.Seconds())) }
	// The order must match the assignments at the top of probe.sh. "minato-probe" becomes $0.
	argv := []string{"busybox", "sh", "-c", probeScript, "minato-probe", s.Name, addr, strconv.FormatBool(s.PreferIPv6),
		strconv.Itoa(int(s.Port)), s.Protocol, strconv.Itoa(s.Tries), request, sni, seconds(delay),
		seconds(liveprobe.ConnectTimeout), seconds(liveprobe.HTTPTimeout)}
	for _, b := range s.Backends {
		argv = append(argv, b.String())
	}
	return argv
}

// parseScriptOutput parses the output of probe.sh. Unexpected output is an error, so that a wrong image cannot produce
// a wrong verdict.
func parseScriptOutput(s liveprobe.Steps, output string) (observed liveprobe.Observations, err error) {
	observed.Backends = make([]liveprobe.Observation, len(s.Backends))
	if s.Name != "" {
		observed.Lookup.Outcome = liveprobe.NotFound
	}

	ended := false
	for line := range strings.Lines(output) {
		// Each line starts with a label: a keyword, or the address of a backend.
		label, text, _ := strings.Cut(liveprobe.StripControlChars(line), " ")
		backend := slices.IndexFunc(s.Backends, func(b netip.AddrPort) bool { return b.String() == label })
		switch {
		case label == "hosts":
			observed.Lookup.Detail = "by /etc/hosts"
		case label == "rcode":
			observed.Lookup.Detail = text
		// No DNS server answered; text lists the servers.
		case label == "silent":
			observed.Lookup = liveprobe.DNSTimeoutObservation(strings.Fields(text))
		case label == "resolved":
			var a netip.Addr
			a, err = netip.ParseAddr(text)
			observed.ResolvedAddrs = append(observed.ResolvedAddrs, a)
			observed.Lookup.Outcome = liveprobe.Resolved
		case label == "try":
			observed.Tries = append(observed.Tries, liveprobe.Observation{})
			observed.Tries[len(observed.Tries)-1], err = parseConnectResult(s.Protocol, text)
		case backend >= 0:
			o, e := parseConnectResult(s.Protocol, text)
			for i, b := range s.Backends { // two EndpointSlices may have the same address
				if b == s.Backends[backend] {
					observed.Backends[i] = o
					err = e
				}
			}
		case label == "http":
			observed.HTTPStatus, observed.HTTP = liveprobe.ParseStatus(text)
			if text == "" && s.UsesTLS() {
				observed.HTTP = liveprobe.Observation{Outcome: liveprobe.Unknown, Detail: "busybox supports only some kinds of TLS"}
			} else if observed.HTTPStatus == 0 && s.H2C {
				observed.HTTP = liveprobe.Observation{Outcome: liveprobe.Unknown, Detail: "busybox does not speak HTTP/2"}
			}
		case label == "header":
			observed.ParseHeader(text)
		case label == "body":
			observed.ParseErrorBody(text)
		case label == "end":
			ended = true
		case label == "Terminated": // the shell reports that timeout killed a command
		default:
			err = fmt.Errorf("the probe printed %q", liveprobe.StripControlChars(line))
		}

		if err != nil {
			return observed, err
		}
	}

	// A complete run prints "end", and a result for every backend.
	if !ended || slices.Contains(observed.Backends, liveprobe.Observation{}) {
		return observed, fmt.Errorf("the probe ended early, after %q",
			liveprobe.StripControlChars(output[max(0, len(output)-200):]))
	}
	if observed.Lookup.Outcome == liveprobe.Resolved && observed.Lookup.Detail != "by /etc/hosts" {
		observed.Lookup.Detail = "" // drop an error that belongs to an earlier search domain
	}

	// Do not trust "not found" for a large headless Service: its answer may not fit into UDP, and busybox's nslookup does
	// not retry over TCP.
	if observed.Lookup.Outcome == liveprobe.NotFound && !s.Addr.IsValid() && s.URL == nil && len(s.Backends) > 12 {
		observed.Lookup = liveprobe.Observation{Outcome: liveprobe.Unknown, Detail: "the answer may be too large for busybox"}
	}

	observed.Addr = s.ChooseAddr(observed.ResolvedAddrs)
	return observed, nil
}

// parseConnectResult interprets the exit code and messages of nc, or of nslookup for UDP.
func parseConnectResult(protocol, text string) (liveprobe.Observation, error) {
	code, message, _ := strings.Cut(text, " ")
	has := func(part string) bool { return strings.Contains(message, part) }
	switch {
	case protocol == "udp" && has("Server:"):
		return liveprobe.Observation{Outcome: liveprobe.Answered}, nil
	// Exit code 143 (SIGTERM) is a success too: nc stayed connected until the timeout command killed it.
	case protocol == "tcp" && (code == "0" || code == "143"):
		return liveprobe.Observation{Outcome: liveprobe.Connected}, nil
	case has("Connection refused"):
		return liveprobe.Observation{Outcome: liveprobe.Refused}, nil
	}

	for _, why := range []string{"No route to host", "Host is unreachable", "Network is unreachable",
		"Network unreachable", "Operation not permitted", "Permission denied"} {
		if has(why) {
			return liveprobe.Observation{Outcome: liveprobe.Unreachable, Detail: strings.ToLower(why)}, nil
		}
	}

	switch {
	case protocol == "udp" && has("timed out"):
		return liveprobe.Observation{Outcome: liveprobe.NoAnswer}, nil
	case has("timed out"):
		return liveprobe.Observation{Outcome: liveprobe.TimedOut}, nil
	}
	return liveprobe.Observation{}, fmt.Errorf("a connection ended with exit code %s and %q", code, message)
}
