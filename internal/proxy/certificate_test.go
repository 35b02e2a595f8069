package proxy

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestADefaultCertificateThatAWrongClockHasMadeIsReplaced(t *testing.T) {
	file := filepath.Join(t.TempDir(), "default.pem")
	expired, err := generateSelfSignedCert(time.Unix(0, 0))
	if err == nil {
		err = os.WriteFile(file, expired, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	c, err := LoadOrCreateCertificate(file)
	if err != nil {
		t.Fatal(err)
	}
	if c.Leaf.NotAfter.Before(time.Now()) {
		t.Errorf("it expired on %v", c.Leaf.NotAfter)
	}
}
