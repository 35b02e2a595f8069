package incluster

import (
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"minato/internal/inspect/liveprobe"
)

func TestMinatosImageCarriesOutTheSteps(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	at := server.Listener.Addr().(*net.TCPAddr).AddrPort()
	s := liveprobe.Steps{Addr: at.Addr(), Port: at.Port(), Protocol: "tcp", Tries: 2, Backends: []netip.AddrPort{at},
		URL: &url.URL{Scheme: "http", Host: "shop.test", Path: "/a b"}}
	var output strings.Builder
	_, text, _ := strings.Cut(agentCommand(s, 0)[1], "=")
	if err := liveprobe.HandleRequest(t.Context(), text, &output); err != nil {
		t.Fatal(err)
	}
	seen, err := parseAgentOutput(s, output.String())
	if err != nil || seen.HTTPStatus != http.StatusNotFound || len(seen.Tries) != 2 ||
		seen.Backends[0].Outcome != liveprobe.Connected {
		t.Errorf("got %+v, %v", seen, err)
	}
	if _, err := parseAgentOutput(s, "{}"); err == nil {
		t.Error("a reply without the backend is accepted")
	}
}

func TestBusyboxFollowsOnlyAFailureOfMinatosImage(t *testing.T) {
	p := prober{Config: Config{Image: DefaultImage, AgentImage: "minato-agent:old", Notify: func(string) {}}}
	if p.fallBackToBusybox(nil) || p.fallBackToBusybox(net.ErrClosed) || p.currentImage() != "minato-agent:old" {
		t.Error("it gives up an image that has not failed")
	}
	if !p.fallBackToBusybox(imageError("exit code 2")) || p.currentImage() != DefaultImage ||
		p.fallBackToBusybox(imageError("no such image")) {
		t.Error("it does not try busybox exactly once")
	}
}
