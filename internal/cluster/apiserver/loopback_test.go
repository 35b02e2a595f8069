package apiserver_test

import (
	"net"
	"os"
	"testing"

	"k8s.io/client-go/kubernetes"

	"minato/test/kit/apiservertest"
)

// In a takeover, the successor has the same port, but accepts no connections before this process has ended. So clients
// in this process must not wait for it.
func TestNobodyOfThisProcessWaitsForItsSuccessor(t *testing.T) {
	cfg := apiservertest.Config(t, t.TempDir())
	l := cfg.Listeners[0].(*net.TCPListener)
	kept, err := l.File() // the successor's copy of the listener
	if err != nil {
		t.Fatal(err)
	}
	defer kept.Close()
	s := apiservertest.StartWithConfig(t, cfg)
	before, after := apiservertest.ClientForConfig(t, s.PrivilegedConfig()),
		apiservertest.ClientForConfig(t, s.PrivilegedConfig())
	if _, err := before.Discovery().ServerVersion(); err != nil {
		t.Fatal(err)
	}
	if err := s.Stop(); err != nil {
		t.Fatal(err)
	}
	if c, err := net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatalf("the port is closed: %v", err)
	} else {
		c.Close()
	}
	for who, client := range map[string]kubernetes.Interface{"before": before, "not before": after} {
		// A client that waited would get a timeout of its TLS handshake, or no answer ever.
		if _, err := client.Discovery().ServerVersion(); err == nil || os.IsTimeout(err) {
			t.Errorf("who has asked %s gets %v, want a refusal", who, err)
		} else {
			t.Log(err)
		}
	}
}
