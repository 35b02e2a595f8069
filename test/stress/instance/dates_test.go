//go:build linux

package instance

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// TestCertificatesOfOtherDates shifts the dates of certificates, which for them is the same as a wrong clock.
func TestCertificatesOfOtherDates(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const day, year = 24 * time.Hour, 365 * 24 * time.Hour
	w := world.Start(t, world.Config{Images: []string{"nginx"}, Up: []string{"--nodes", "1"}})
	w.Kubectl(t, "create", "deployment", "web", "--image=nginx")
	pki, copied := filepath.Join(w.StateDir, "pki"), filepath.Join(t.TempDir(), "copy")
	w.Must(t, "cp", w.Kubeconfig(), copied)
	restart := func(t *testing.T, says string) {
		t.Helper()
		if r := w.Verb("up", "--detach", "--replace"); r.Err != nil || !strings.Contains(r.Stderr, says) {
			t.Fatalf("%v, want %q in\n%s", r.Err, says, r.Output())
		}
		w.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=50s")
		w.Kubectl(t, "logs", "deployment/web")
	}
	t.Run("a copy of the kubeconfig expires soon", func(t *testing.T) {
		old := filepath.Join(t.TempDir(), "old.pem")
		redate(t, filepath.Join(pki, "client-admin.pem"), old, -2*year, 100*day)
		w.Must(t, "cp", copied, old+".config")
		user := w.Kubectl(t, "config", "current-context")
		w.Kubectl(t, "--kubeconfig", old+".config", "config", "set-credentials", strings.TrimSpace(user), "--embed-certs",
			"--client-certificate", old, "--client-key", old)
		const want = "copy the cluster's kubeconfig again"
		if out := w.OnLAN("kubectl", "get", "nodes").Output() + w.Verb("status", "-v").Output(); strings.Contains(out, want) {
			t.Errorf("a warning before the copy was used:\n%s", out)
		}
		if r := w.OnLAN("kubectl", "--kubeconfig", old+".config", "get", "nodes"); r.Err != nil ||
			!strings.Contains(r.Stderr, want) {
			t.Fatalf("kubectl: %v, want %q in\n%s", r.Err, want, r.Output())
		}
		poll.OKWithin(t, 20*time.Second, func() error {
			r := w.Verb("status", "-v")
			if !strings.Contains(r.Stdout, want) {
				return fmt.Errorf("status lacks the warning:\n%s", r.Output())
			}
			return failure(r)
		})
	})
	t.Run("the serving certificate is not yet valid", func(t *testing.T) {
		file := filepath.Join(pki, "apiserver.pem")
		redate(t, file, file, day, 2*year)
		restart(t, "ready in")
	})
	t.Run("nothing is valid yet", func(t *testing.T) {
		for _, file := range strings.Fields(w.Must(t, "find", pki, "-name", "*.pem")) {
			redate(t, file, file, day, 2*year)
		}
		restart(t, "signed again with an earlier start")
		w.Kubectl(t, "--kubeconfig", copied, "get", "nodes")
	})
	t.Run("the folder is gone", func(t *testing.T) {
		if err := os.RemoveAll(pki); err != nil {
			t.Fatal(err)
		}
		restart(t, "created a new certificate authority")
	})
}

// redate signs a certificate again with other dates, relative to now, and writes it with its key to target.
func redate(t *testing.T, file, target string, from, until time.Duration) {
	t.Helper()
	load := func(file string) tls.Certificate {
		c, err := tls.LoadX509KeyPair(file, file)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	c, ca := load(file), load(filepath.Join(filepath.Dir(file), "ca.pem"))
	c.Leaf.NotBefore, c.Leaf.NotAfter = time.Now().Add(from), time.Now().Add(until)
	der, err := x509.CreateCertificate(rand.Reader, c.Leaf, ca.Leaf, c.Leaf.PublicKey, ca.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	data := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := os.WriteFile(target, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
