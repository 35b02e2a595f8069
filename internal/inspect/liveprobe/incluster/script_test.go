package incluster

import (
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/liveprobe"
)

// The messages are those of busybox 1.35 with the small nc, and of busybox 1.37 with the large one.
func TestTheMessagesOfBusyboxGiveOutcomes(t *testing.T) {
	for line, want := range map[string]liveprobe.Outcome{
		"tcp 0 ":   liveprobe.Connected,
		"tcp 143 ": liveprobe.Connected,
		"tcp 0 127.0.0.1 (127.0.0.1:80) open sent 0, rcvd 0":                      liveprobe.Connected,
		"tcp 1 nc: 127.0.0.1 (127.0.0.1:82): Connection refused sent 0, rcvd 0":   liveprobe.Refused,
		"tcp 1 nc: can't connect to remote host (127.0.0.1): Connection refused":  liveprobe.Refused,
		"tcp 1 nc: 127.0.0.1 (127.0.0.1:81): Connection timed out sent 0, rcvd 0": liveprobe.TimedOut,
		"tcp 1 nc: timed out": liveprobe.TimedOut,
		"tcp 1 nc: 10.0.0.1 (10.0.0.1:80): Network is unreachable sent 0, rcvd 0":                  liveprobe.Unreachable,
		"udp 1 Server: 127.0.0.1:53 Address: 127.0.0.1:53 ** server can't find localhost.":         liveprobe.Answered,
		"udp 1 nslookup: read: Connection refused ;; connection timed out; no servers could be re": liveprobe.Refused,
		"udp 1 ;; connection timed out; no servers could be reached":                               liveprobe.NoAnswer,
		"tcp 127 nc: applet not found": "",
	} {
		protocol, text, _ := strings.Cut(line, " ")
		if got, err := parseConnectResult(protocol, text); got.Outcome != want || (err != nil) != (want == "") {
			t.Errorf("%s: %v, %v; want %q", line, got, err, want)
		}
	}
}

func TestIncompleteOrForeignOutputIsAnError(t *testing.T) {
	s := liveprobe.Steps{Name: "web", Protocol: "tcp", Port: 80, Tries: 1,
		Backends: []netip.AddrPort{netip.MustParseAddrPort("[fd00::2]:80")}}
	const good = "rcode SERVFAIL for web.a\nresolved 10.96.0.7\ntry 0 \nTerminated\n[fd00::2]:80 1 nc: timed out\nend\n"
	seen, err := parseScriptOutput(s, good)
	if err != nil || seen.Addr.String() != "10.96.0.7" ||
		seen.Lookup != (liveprobe.Observation{Outcome: liveprobe.Resolved}) ||
		seen.Tries[0].Outcome != liveprobe.Connected || seen.Backends[0].Outcome != liveprobe.TimedOut {
		t.Errorf("got %+v, %v", seen, err)
	}
	for _, bad := range []string{"", "end\n", strings.TrimSuffix(good, "end\n"), "sh: awk: not found\n" + good,
		"resolved \x1b[2J\n" + good, "failed nslookup: applet not found\n" + good} {
		if _, err := parseScriptOutput(s, bad); err == nil || strings.Contains(err.Error(), "\x1b") {
			t.Errorf("%q gives %v", bad, err)
		}
	}
}

func TestTheHeadOfAnAnswerIsRead(t *testing.T) {
	u, _ := url.Parse("http://web/")
	seen, err := parseScriptOutput(liveprobe.Steps{URL: u},
		"http HTTP/1.1 302 Found \nheader Location: /next\x1b \nheader set-cookie: id=1; Path=/\nend\n")
	if err != nil || seen.HTTPStatus != 302 || seen.Location != "/next" ||
		!slices.Equal(seen.Cookies, []string{"id=1; Path=/"}) {
		t.Errorf("got %+v, %v", seen, err)
	}
	seen, err = parseScriptOutput(liveprobe.Steps{URL: u},
		"http HTTP/1.1 400 No\nbody a plain request was sent to HTTPS port\nend\n")
	if err != nil || seen.ServerProtocol != explain.TLS {
		t.Errorf("got %+v, %v", seen, err)
	}
}

func TestValuesAreArgumentsThatTheKubeletLeavesAlone(t *testing.T) {
	u, _ := url.Parse("http://web/?$(HOME)';id")
	argv := (&prober{}).newContainer(scriptCommand(liveprobe.Steps{Name: "web", URL: u}, 0)).Command
	if argv[3] != strings.ReplaceAll(probeScript, "$", "$$") ||
		!slices.ContainsFunc(argv[4:], func(s string) bool { return strings.HasPrefix(s, "GET /?$$(HOME)';id HTTP/1.1") }) {
		t.Errorf("the arguments are %q", argv[4:])
	}
}
