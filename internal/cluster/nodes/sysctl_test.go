//go:build linux

package nodes

import (
	"log/slog"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

func TestAMissingFeatureIsTurnedOffSilently(t *testing.T) {
	var log strings.Builder
	p := newSysctlWriter(slog.New(slog.NewTextHandler(&log, nil)))
	err := p.disableFeatures(netnstest.NewNamespace(t, "lan"), []sysctl{{"net/not-loaded/call-iptables", "0", false}})
	if err != nil || log.Len() > 0 {
		t.Errorf("got %v, and the log %q", err, log.String())
	}
}

func TestTheDefaultsOfAModuleThatIsLoadedLaterAreReplaced(t *testing.T) {
	n := up(t, config(t, netnstest.New(t), 1))
	show := func() string {
		return netnstest.Run(t, n.lan.ns, "sysctl", "-a", "-r", "bridge-nf-call|default.disable_ipv6")
	}
	want := show()
	netnstest.Run(t, n.lan.ns, "sysctl", "-e", "net.bridge.bridge-nf-call-iptables=1",
		"net.ipv6.conf.default.disable_ipv6=0")
	if n.reconcile(t.Context(), intervalElapsed); show() != want {
		t.Error(netnstest.Diff(want, show()))
	}
}
