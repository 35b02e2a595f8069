package kubeconfig

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/tools/clientcmd/api"

	"minato/internal/cluster/apiserver/pki"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestMergeNeverTruncatesAndKeepsOwnerAndLink(t *testing.T) {
	file, link := filepath.Join(t.TempDir(), "real"), filepath.Join(t.TempDir(), "config")
	owner := os.Getuid()
	if owner == 0 {
		owner = 1234
	}
	must(t, os.WriteFile(file, []byte(foreign), 0o600), os.Chown(file, owner, -1), os.Symlink(file, link))
	reader, err := os.Open(file)
	must(t, err)
	defer reader.Close()
	merge(t, link)
	if old, _ := io.ReadAll(reader); string(old) != foreign {
		t.Error("the file was written in place")
	}
	c, _, err := loadConfig(file)
	info, statErr := os.Stat(file)
	must(t, err, statErr)
	if uid := int(info.Sys().(*syscall.Stat_t).Uid); uid != owner || c.Contexts["minato"] == nil {
		t.Errorf("the target of the link has the owner %d and the contexts %v", uid, c.Contexts)
	}
}

func TestMergeWritesThroughDanglingAndHardLinks(t *testing.T) {
	dir := t.TempDir()
	dangling, hard := filepath.Join(dir, "dangling"), filepath.Join(dir, "hard")
	must(t, os.Symlink("new", dangling), os.WriteFile(hard, nil, 0o600), os.Link(hard, filepath.Join(dir, "twin")))
	for link, target := range map[string]string{dangling: "new", hard: "twin"} {
		merge(t, link)
		if c, _, err := loadConfig(filepath.Join(dir, target)); err != nil || c.Contexts["minato"] == nil {
			t.Errorf("%s lacks the cluster (%v)", target, err)
		}
	}
}

func TestSpecialFileIsNotReplaced(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pipe")
	must(t, syscall.Mkfifo(file, 0o600))
	reader, err := os.OpenFile(file, os.O_RDWR, 0)
	must(t, err)
	defer reader.Close()
	must(t, writeConfig(file, api.NewConfig()))
	if info, err := os.Stat(file); err != nil || info.Mode().IsRegular() {
		t.Errorf("the pipe is gone (%v)", err)
	}
}

func TestRefreshChangesOnlyItsOwnCertificate(t *testing.T) {
	ours, err := pki.Open(t.TempDir())
	theirs, otherErr := pki.Open(t.TempDir())
	must(t, err, otherErr)
	issue := func(a *pki.Authority, user string) pki.KeyPair {
		p, err := a.ClientCert(user, user)
		must(t, err)
		return p
	}
	old := issue(ours, "admin")
	ours.Lifetime = time.Hour
	renewed := issue(ours, "admin")
	for name, tt := range map[string]struct {
		have    pki.KeyPair
		changed bool
	}{"ours": {old, true}, "another user": {issue(ours, "jane"), false},
		"another cluster": {issue(theirs, "admin"), false}, "no certificate": {}} {
		file, c := filepath.Join(t.TempDir(), "config"), api.NewConfig()
		c.CurrentContext = "work"
		c.AuthInfos["minato"] = &api.AuthInfo{ClientCertificateData: tt.have.CertPEM, ClientKeyData: tt.have.KeyPEM}
		must(t, writeConfig(file, c), os.Chmod(file, 0o640),
			UpdateClientCert(file, "minato", renewed.CertPEM, renewed.KeyPEM))
		c, _, err := loadConfig(file)
		info, statErr := os.Stat(file)
		must(t, err, statErr)
		user := c.AuthInfos["minato"]
		changed := bytes.Equal(user.ClientCertificateData, renewed.CertPEM) && bytes.Equal(user.ClientKeyData, renewed.KeyPEM)
		if changed != tt.changed || c.CurrentContext != "work" || info.Mode() != 0o640 {
			t.Errorf("%s: changed %t, context %q, mode %v", name, changed, c.CurrentContext, info.Mode())
		}
	}
	gone := filepath.Join(t.TempDir(), "gone")
	must(t, UpdateClientCert(gone, "minato", renewed.CertPEM, renewed.KeyPEM))
	if _, err := os.Stat(gone); err == nil {
		t.Error("a deleted kubeconfig came back")
	}
}
