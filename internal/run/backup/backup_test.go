package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"minato/internal/cluster/apiserver/store"
	"minato/internal/run/instance"
)

// made is an instance that does not run, with one object, a certificate and a static pod.
func made(t *testing.T, name string) instance.Instance {
	t.Helper()
	dir := t.TempDir()
	inst := instance.Instance{Name: name, StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
	if err := inst.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	cfg, err := instance.Config{}.Complete(2)
	if err != nil {
		t.Fatal(err)
	}
	if err := inst.SaveConfig(cfg); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(inst.StateDir, "pki"), 0o700); err != nil {
		t.Fatal(err)
	}
	static := filepath.Join(inst.StateDir, "nodes", "node1", "manifests")
	if err := os.MkdirAll(static, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{filepath.Join(inst.StateDir, "pki", "ca.pem"), filepath.Join(static, "web.yaml")} {
		if err := os.WriteFile(file, []byte("of "+name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	put(t, inst, "/registry/x", "of "+name)
	return inst
}

func put(t *testing.T, inst instance.Instance, key, value string) {
	t.Helper()
	open(t, inst, func(ctx context.Context, s *store.Store) error {
		c := s.NewClient()
		defer c.Close()
		_, err := c.Put(ctx, key, value)
		return err
	})
}

func open(t *testing.T, inst instance.Instance, f func(context.Context, *store.Store) error) {
	t.Helper()
	s, err := openStore(t.Context(), inst)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop()
	if err := f(t.Context(), s); err != nil {
		t.Fatal(err)
	}
}

// content is all that an instance has: its objects, its certificate, a static pod and its number of nodes.
func content(t *testing.T, inst instance.Instance) (text string) {
	t.Helper()
	open(t, inst, func(ctx context.Context, s *store.Store) error {
		c := s.NewClient()
		defer c.Close()
		for o, err := range store.Dump(ctx, c) {
			if err != nil {
				return err
			}
			text += fmt.Sprintf("%s=%s ", o.Key, o.Value)
		}
		return nil
	})
	ca, err := os.ReadFile(filepath.Join(inst.StateDir, "pki", "ca.pem"))
	if err != nil {
		t.Fatal(err)
	}
	static, err := os.ReadFile(filepath.Join(inst.StateDir, "nodes", "node1", "manifests", "web.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	cfg, _, err := inst.LoadConfig()
	if err != nil {
		t.Fatal(err)
	}
	return text + fmt.Sprintf("ca=%s static=%s nodes=%d", ca, static, len(cfg.Nodes))
}

func save(t *testing.T, inst instance.Instance) []byte {
	t.Helper()
	var file bytes.Buffer
	if err := Write(t.Context(), inst, &file); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}

func TestABackupIsRestoredUnderItsNameAndUnderAnother(t *testing.T) {
	one := made(t, "one")
	file := save(t, one)
	want := content(t, one)
	put(t, one, "/registry/later", "x")
	dir := t.TempDir()
	other := instance.Instance{Name: "other", StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
	for _, inst := range []instance.Instance{one, other} {
		if head, err := Restore(t.Context(), inst, bytes.NewReader(file), inst == one); err != nil || head.Name != "one" {
			t.Fatalf("%s: %q, %v", inst.Name, head.Name, err)
		}
		if got := content(t, inst); got != want {
			t.Errorf("%s has %s, want %s", inst.Name, got, want)
		}
	}
}

func TestPersistentVolumesThatAreThereKeepTheirData(t *testing.T) {
	one := made(t, "one")
	const volume = "pvc-1_ns_data"
	file := filepath.Join(one.VolumesDir(), volume, "file")
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	saved, dir := save(t, one), t.TempDir()
	other := instance.Instance{Name: "other", StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
	for inst, empty := range map[instance.Instance][]string{one: nil, other: {volume}} {
		head, err := Restore(t.Context(), inst, bytes.NewReader(saved), true)
		if err != nil || !slices.Equal(head.EmptyVolumes, empty) {
			t.Errorf("%s: the empty volumes are %v (%v)", inst.Name, head.EmptyVolumes, err)
		}
		if _, err := os.Stat(filepath.Join(inst.VolumesDir(), volume)); err != nil {
			t.Errorf("%s: %v", inst.Name, err)
		}
	}
	if _, err := os.Stat(file); err != nil {
		t.Error(err)
	}
}

func TestNothingIsReplacedWithoutForce(t *testing.T) {
	one, two := made(t, "one"), made(t, "two")
	want := content(t, two)
	if _, err := Restore(t.Context(), two, bytes.NewReader(save(t, one)), false); !errors.Is(err, ErrExists) {
		t.Error(err)
	}
	if got := content(t, two); got != want {
		t.Errorf("it has %s, had %s", got, want)
	}
}

func TestABackupThatIsNotWholeReplacesNothing(t *testing.T) {
	one, two := made(t, "one"), made(t, "two")
	file, want := save(t, one), content(t, two)
	for _, n := range []int{0, 1, 10, len(file) / 2, len(file) - 9, len(file) - 1} {
		if _, err := Restore(t.Context(), two, bytes.NewReader(file[:n]), true); !errors.Is(err, ErrInvalid) {
			t.Errorf("%d of %d bytes: %v", n, len(file), err)
		}
	}
	if _, err := Restore(t.Context(), two, bytes.NewReader([]byte("something else")), true); !errors.Is(err, ErrInvalid) {
		t.Error(err)
	}
	if got := content(t, two); got != want {
		t.Errorf("it has %s, had %s", got, want)
	}
}

func TestARunningInstanceIsNotRestoredOver(t *testing.T) {
	one := made(t, "one")
	file := save(t, one)
	unlock, err := one.Lock()
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if _, err := Restore(t.Context(), one, bytes.NewReader(file), true); !errors.Is(err, instance.ErrAlreadyRunning) {
		t.Error(err)
	}
}
