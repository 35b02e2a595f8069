//go:build linux

package volumes

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

// withPersistentVolume returns volumes whose API has a claim "data", which is bound to a volume with this source.
func withPersistentVolume(t *testing.T, source v1.PersistentVolumeSource,
	change func(*v1.PersistentVolumeClaim, *v1.PersistentVolume)) Volumes {
	t.Helper()
	claim := &v1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "data", UID: "c"},
		Spec:   v1.PersistentVolumeClaimSpec{VolumeName: "pv"},
		Status: v1.PersistentVolumeClaimStatus{Phase: v1.ClaimBound}}
	pv := &v1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "pv"},
		Spec: v1.PersistentVolumeSpec{PersistentVolumeSource: source, ClaimRef: &v1.ObjectReference{UID: "c"}}}
	if change != nil {
		change(claim, pv)
	}
	v := new(api).volumes(t)
	v.Client = fake.NewClientset(claim, pv, &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1",
		Labels: map[string]string{v1.LabelHostname: "node1"}}})
	return v
}

func withClaim() *v1.Pod {
	pod := withVolume(v1.VolumeSource{PersistentVolumeClaim: &v1.PersistentVolumeClaimVolumeSource{ClaimName: "data"}})
	pod.Spec.NodeName = "node1"
	return pod
}

func TestAPersistentVolumeOutlivesItsPod(t *testing.T) {
	dir := t.TempDir()
	for name, source := range map[string]v1.PersistentVolumeSource{
		"hostPath": {HostPath: &v1.HostPathVolumeSource{Path: dir}}, "local": {Local: &v1.LocalVolumeSource{Path: dir}},
	} {
		t.Run(name, func(t *testing.T) {
			group := os.Getgid()
			if os.Geteuid() == 0 { // others can only give files to their own group
				group = 2000
			}
			v := withPersistentVolume(t, source, func(_ *v1.PersistentVolumeClaim, pv *v1.PersistentVolume) {
				pv.Annotations = map[string]string{"pv.beta.kubernetes.io/gid": strconv.Itoa(group)}
			})
			got := sync(t, v, withClaim(), new(api))
			if got != (Volume{Path: dir, GID: int64(group)}) {
				t.Fatalf("got %+v", got)
			}
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			v.Client = fake.NewClientset() // the containers of the pod can restart without the API
			if again := sync(t, v, withClaim(), new(api)); again != got {
				t.Errorf("then got %+v", again)
			}
			if err := v.RemovePodDir("u"); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
				t.Errorf("with the pod, its data went: %v", err)
			}
		})
	}
}

func TestThePodsGroupCanWriteToALocalVolume(t *testing.T) {
	dir, group := t.TempDir(), int64(2000)
	v := withPersistentVolume(t, v1.PersistentVolumeSource{Local: &v1.LocalVolumeSource{Path: dir}}, nil)
	pod := withClaim()
	pod.Spec.SecurityContext = &v1.PodSecurityContext{FSGroup: &group}
	sync(t, v, pod, new(api))
	fi, err := os.Stat(dir)
	if err != nil {
		t.Fatal(err)
	}
	if owner := fi.Sys().(*syscall.Stat_t).Gid; int64(owner) != group || fi.Mode()&os.ModeSetgid == 0 || fi.Mode()&0o070 != 0o070 {
		t.Errorf("the folder belongs to group %d, with mode %v", owner, fi.Mode())
	}
}

func TestAPodWaitsForItsPersistentVolume(t *testing.T) {
	dir, block := t.TempDir(), v1.PersistentVolumeBlock
	local := v1.PersistentVolumeSource{Local: &v1.LocalVolumeSource{Path: dir}}
	elsewhere := &v1.VolumeNodeAffinity{Required: &v1.NodeSelector{NodeSelectorTerms: []v1.NodeSelectorTerm{{
		MatchExpressions: []v1.NodeSelectorRequirement{{Key: v1.LabelHostname, Operator: v1.NodeSelectorOpIn,
			Values: []string{"node2"}}}}}}}
	for name, tt := range map[string]struct {
		source v1.PersistentVolumeSource
		change func(*v1.PersistentVolumeClaim, *v1.PersistentVolume)
		want   string
	}{
		"pending": {local, func(c *v1.PersistentVolumeClaim, _ *v1.PersistentVolume) { c.Status.Phase = v1.ClaimPending },
			"PersistentVolumeClaim data is not bound"},
		"of another claim": {local, func(_ *v1.PersistentVolumeClaim, pv *v1.PersistentVolume) { pv.Spec.ClaimRef.UID = "x" },
			"PersistentVolume pv is not bound to claim data"},
		"on another node": {local, func(_ *v1.PersistentVolumeClaim, pv *v1.PersistentVolume) { pv.Spec.NodeAffinity = elsewhere },
			"PersistentVolume pv cannot be used on node1"},
		"a device": {local, func(_ *v1.PersistentVolumeClaim, pv *v1.PersistentVolume) { pv.Spec.VolumeMode = &block },
			"minato has no block devices for pods"},
		"missing": {v1.PersistentVolumeSource{Local: &v1.LocalVolumeSource{Path: dir + "/none"}}, nil,
			"the folder of PersistentVolume pv is missing"},
		"of a driver": {v1.PersistentVolumeSource{CSI: &v1.CSIPersistentVolumeSource{Driver: "d"}}, nil,
			"csi: minato has no volumes of this kind; use hostPath, local"},
	} {
		t.Run(name, func(t *testing.T) {
			v := withPersistentVolume(t, tt.source, tt.change)
			_, err := v.Sync(t.Context(), withClaim(), new(api).sources())
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
			if strings.HasPrefix(tt.want, "csi") && !errors.Is(err, ErrUnsupported) {
				t.Errorf("%v is no ErrUnsupported", err)
			}
		})
	}
}
