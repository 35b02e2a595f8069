package localpv

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	storagehelpers "k8s.io/component-helpers/storage/volume"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/volume"

	"minato/test/kit/testenv"
)

// provision creates a volume as upstream's controller does.
func provision(t *testing.T, dir Dir, claim string, node *v1.Node,
	modes ...v1.PersistentVolumeAccessMode) *v1.PersistentVolume {
	t.Helper()
	p, err := Plugin{Dir: dir}.NewProvisioner(klog.Background(), volume.VolumeOptions{PVName: "pvc-1",
		PVC: &v1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: claim},
			Spec: v1.PersistentVolumeClaimSpec{AccessModes: modes}}})
	if err != nil {
		t.Fatal(err)
	}
	pv, err := p.Provision(node, nil)
	if err != nil {
		t.Fatal(err)
	}
	pv.Annotations = map[string]string{storagehelpers.AnnDynamicallyProvisioned: Provisioner}
	return pv
}

func TestAVolumeStaysInItsOwnFolder(t *testing.T) {
	dir := Dir(t.TempDir())
	own := filepath.Join(string(dir), "pvc-1_ns_data")
	for name, tt := range map[string]struct {
		path, provisioner string // no path: the volume is of another type
		want              string // empty if the volume is not a folder of this package
	}{
		"its own":                 {own, Provisioner, own},
		"of an instance's backup": {"/var/lib/minato/other/volumes/pvc-1_ns_data", Provisioner, own},
		"of another volume":       {filepath.Join(string(dir), "pvc-2_ns_data"), Provisioner, ""},
		"all volumes":             {string(dir), Provisioner, ""},
		"outside":                 {own + "/..", Provisioner, ""},
		"of another provisioner":  {own, "example.com/other", ""},
		"of another type":         {"", Provisioner, ""},
	} {
		t.Run(name, func(t *testing.T) {
			pv := provision(t, dir, "data", nil)
			if pv.Spec.Local.Path = tt.path; tt.path == "" {
				pv.Spec.Local, pv.Spec.HostPath = nil, &v1.HostPathVolumeSource{Path: own}
			}
			pv.Annotations[storagehelpers.AnnDynamicallyProvisioned] = tt.provisioner
			if path, ok := dir.VolumePath(pv); ok != (tt.want != "") || ok && path != tt.want {
				t.Errorf("got %s, %t, want %q", path, ok, tt.want)
			}
			deleter, err := Plugin{Dir: dir}.NewDeleter(klog.Background(), volume.NewSpecFromPersistentVolume(pv, false))
			if (err == nil) != (tt.want != "") {
				t.Fatalf("the deleter: %v", err)
			}
			if err == nil {
				err = deleter.Delete()
			}
			if _, gone := os.Stat(own); (gone != nil) != (tt.want != "") {
				t.Errorf("the folder after its deletion: %v, %v", gone, err)
			}
		})
	}
}

func TestWhatAPodHasMountedInAVolumeKeepsItsFiles(t *testing.T) {
	testenv.RequirePrivileges(t)
	dir, other := Dir(t.TempDir()), t.TempDir()
	pv := provision(t, dir, "data", nil)
	path, _ := dir.VolumePath(pv)
	target, file := filepath.Join(path, "mounted"), filepath.Join(other, "file")
	if err := errors.Join(os.Mkdir(target, 0o700), os.WriteFile(file, nil, 0o600),
		unix.Mount(other, target, "", unix.MS_BIND, "")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(target, unix.MNT_DETACH) }) // if it still is mounted
	deleter, err := Plugin{Dir: dir}.NewDeleter(klog.Background(), volume.NewSpecFromPersistentVolume(pv, false))
	if err != nil {
		t.Fatal(err)
	}
	if err := deleter.Delete(); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the volume is still there: %v", err)
	}
}

func TestOnlyVolumesForSeveralNodesAreOnAllNodes(t *testing.T) {
	node := &v1.Node{ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{v1.LabelHostname: "node1"}}}
	for mode, shared := range map[v1.PersistentVolumeAccessMode]bool{
		v1.ReadWriteOnce: false, v1.ReadWriteOncePod: false, v1.ReadWriteMany: true, v1.ReadOnlyMany: true,
	} {
		pv := provision(t, Dir(t.TempDir()), "data", node, mode)
		for name, want := range map[string]bool{"node1": true, "node2": shared} {
			err := storagehelpers.CheckNodeAffinity(pv, map[string]string{v1.LabelHostname: name})
			if (err == nil) != want {
				t.Errorf("%s on %s: %v", mode, name, err)
			}
		}
	}
}

func TestAClaimCanHaveTheLongestName(t *testing.T) {
	dir := Dir(t.TempDir())
	pv := provision(t, dir, strings.Repeat("x", 253), nil)
	path, ok := dir.VolumePath(pv)
	if claims := ClaimNames([]string{filepath.Base(path)}); !ok || !strings.HasPrefix(claims[0], "ns/xxx") {
		t.Errorf("the folder %s (%t) belongs to %s", path, ok, claims)
	}
}
