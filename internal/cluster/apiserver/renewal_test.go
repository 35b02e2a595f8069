package apiserver_test

import (
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/apiservertest"
)

func TestClientsOutliveTheirFirstCertificates(t *testing.T) {
	cfg := apiservertest.Config(t, t.TempDir())
	cfg.CertificateLifetime = 12 * time.Second
	s := apiservertest.StartWithConfig(t, cfg)
	agent, err := s.AgentConfig()
	if err != nil {
		t.Fatal(err)
	}
	client := apiservertest.ClientForConfig(t, agent)
	for end := time.Now().Add(cfg.CertificateLifetime + time.Second); time.Now().Before(end); {
		if _, err := client.CoreV1().Services("").List(t.Context(), metav1.ListOptions{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	// A new client needs a handshake, and so a valid serving certificate.
	if _, err := apiservertest.Client(t, s).Discovery().ServerVersion(); err != nil {
		t.Error(err)
	}
}
