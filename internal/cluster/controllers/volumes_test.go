package controllers_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"minato/test/kit/apiservertest"
)

func claimSpec(class *string, modes ...corev1.PersistentVolumeAccessMode) corev1.PersistentVolumeClaimSpec {
	return corev1.PersistentVolumeClaimSpec{StorageClassName: class, AccessModes: modes,
		Resources: corev1.VolumeResourceRequirements{Requests: corev1.ResourceList{"storage": resource.MustParse("1Gi")}}}
}

func createClaim(t *testing.T, client kubernetes.Interface, name string, spec corev1.PersistentVolumeClaimSpec) {
	t.Helper()
	if _, err := client.CoreV1().PersistentVolumeClaims("default").Create(t.Context(),
		&corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: spec},
		metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}

func createPodWith(t *testing.T, client kubernetes.Interface, name string, volume corev1.VolumeSource) {
	t.Helper()
	if _, err := client.CoreV1().Pods("default").Create(t.Context(), &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "c", Image: "i"}},
			Volumes: []corev1.Volume{{Name: "data", VolumeSource: volume}}}}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}

func withClaim(name string) corev1.VolumeSource {
	return corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: name}}
}

// bound waits until a claim has a volume, and returns both.
func bound(t *testing.T, client kubernetes.Interface, name string) (claim *corev1.PersistentVolumeClaim,
	pv *corev1.PersistentVolume) {
	t.Helper()
	apiservertest.Eventually(t, func(ctx context.Context) string {
		var err error
		if claim, err = client.CoreV1().PersistentVolumeClaims("default").Get(ctx, name, metav1.GetOptions{}); err != nil {
			return err.Error()
		}
		if claim.Status.Phase != corev1.ClaimBound {
			return fmt.Sprintf("claim %s is %s", name, claim.Status.Phase)
		}
		if pv, err = client.CoreV1().PersistentVolumes().Get(ctx, claim.Spec.VolumeName, metav1.GetOptions{}); err != nil {
			return err.Error()
		}
		return ""
	})
	return claim, pv
}

func TestAClaimHasAFolderFromItsFirstPodUntilItIsDeleted(t *testing.T) {
	s, client := start(t)
	apiservertest.RegisterNode(t, s, "node1")
	createClaim(t, client, "data", claimSpec(nil, corev1.ReadWriteOnce))
	createPodWith(t, client, "db", withClaim("data"))
	claim, pv := bound(t, client, "data")
	if class := claim.Spec.StorageClassName; class == nil || *class != "standard" {
		t.Errorf("the claim has the class %v", class)
	}
	if fi, err := os.Stat(pv.Spec.Local.Path); err != nil || fi.Mode() != fs.ModeDir|0o777 {
		t.Errorf("folder of the volume: %v, %v", fi, err)
	}
	if where := pv.Spec.NodeAffinity.Required.NodeSelectorTerms[0].MatchExpressions[0]; where.Values[0] != "node1" {
		t.Errorf("pods can use the volume where %v", where)
	}

	// A larger size only changes the objects.
	if _, err := client.CoreV1().PersistentVolumeClaims("default").Patch(t.Context(), "data", types.MergePatchType,
		[]byte(`{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}`), metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	apiservertest.Eventually(t, func(context.Context) string {
		claim, pv = bound(t, client, "data")
		if size, of := claim.Status.Capacity["storage"], pv.Spec.Capacity["storage"]; size.String() != "2Gi" || of != size {
			return fmt.Sprintf("the claim has %s, its volume %s", size.String(), of.String())
		}
		return ""
	})

	// While the pod is on a Node, the claim is only marked.
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if pod, err := client.CoreV1().Pods("default").Get(ctx, "db", metav1.GetOptions{}); err != nil ||
			pod.Spec.NodeName == "" {
			return fmt.Sprintf("the pod is not scheduled, error %v", err)
		}
		return ""
	})
	if err := client.CoreV1().PersistentVolumeClaims("default").Delete(t.Context(), "data",
		metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if claim, _ = bound(t, client, "data"); claim.DeletionTimestamp == nil {
		t.Error("the claim is not being deleted")
	}
	now := int64(0)
	if err := client.CoreV1().Pods("default").Delete(t.Context(), "db",
		metav1.DeleteOptions{GracePeriodSeconds: &now}); err != nil {
		t.Fatal(err)
	}
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if _, err := client.CoreV1().PersistentVolumes().Get(ctx, pv.Name, metav1.GetOptions{}); !apierrors.IsNotFound(err) {
			return fmt.Sprintf("the volume is still there: %v", err)
		}
		return ""
	})
	if _, err := os.Stat(pv.Spec.Local.Path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the folder is still there: %v", err)
	}
}

func TestAPodCanHaveAClaimOfItsOwn(t *testing.T) {
	s, client := start(t)
	apiservertest.RegisterNode(t, s, "node1")
	createPodWith(t, client, "cache", corev1.VolumeSource{Ephemeral: &corev1.EphemeralVolumeSource{
		VolumeClaimTemplate: &corev1.PersistentVolumeClaimTemplate{Spec: claimSpec(nil, corev1.ReadWriteOnce)}}})
	if claim, _ := bound(t, client, "cache-data"); !metav1.IsControlledBy(claim, &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{UID: claim.OwnerReferences[0].UID}}) {
		t.Errorf("the claim belongs to %v", claim.OwnerReferences)
	}
}

func TestAnEventSaysWhyAClaimWaitsAndWhatToDo(t *testing.T) {
	s, client := start(t)
	apiservertest.RegisterNode(t, s, "node1")
	if _, err := client.StorageV1().StorageClasses().Create(t.Context(), &storagev1.StorageClass{
		ObjectMeta: metav1.ObjectMeta{Name: "cloud"}, Provisioner: "ebs.csi.aws.com"}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	class := func(name string) *string { return &name }
	block := claimSpec(nil, corev1.ReadWriteOnce)
	mode := corev1.PersistentVolumeBlock
	block.VolumeMode = &mode
	for name, tt := range map[string]struct {
		spec corev1.PersistentVolumeClaimSpec
		pod  bool
		want []string
	}{
		"unused": {spec: claimSpec(nil, corev1.ReadWriteOnce),
			want: []string{"waiting for first consumer", "create a pod that uses this claim"}},
		"manual": {spec: claimSpec(class(""), corev1.ReadWriteOnce),
			want: []string{"no storage class is set", "leave storageClassName out of the claim"}},
		"unknown": {spec: claimSpec(class("gp2"), corev1.ReadWriteOnce),
			want: []string{`"gp2" not found`, "create this StorageClass with the provisioner minato.io/folder"}},
		"external": {spec: claimSpec(class("cloud"), corev1.ReadWriteOnce),
			want: []string{"ebs.csi.aws.com", "minato has no CSI drivers"}},
		"block": {spec: block, pod: true, want: []string{"no block devices", "use volumeMode Filesystem"}},
	} {
		t.Run(name, func(t *testing.T) {
			createClaim(t, client, name, tt.spec)
			if tt.pod {
				createPodWith(t, client, name, withClaim(name))
			}
			apiservertest.Eventually(t, func(ctx context.Context) string {
				list, err := client.CoreV1().Events("default").List(ctx, metav1.ListOptions{
					FieldSelector: "involvedObject.kind=PersistentVolumeClaim,involvedObject.name=" + name})
				if err != nil {
					return err.Error()
				}
				for _, e := range list.Items {
					if strings.Contains(e.Message, tt.want[0]) && strings.Contains(e.Message, tt.want[1]) {
						return ""
					}
				}
				return fmt.Sprintf("no Event says %q: %v", tt.want, list.Items)
			})
		})
	}
}

// The API gives these objects finalizers, and the controllers remove them.
func TestObjectsOfStorageThatNobodyUsesCanBeDeleted(t *testing.T) {
	_, client := start(t)
	volumes, classes := client.CoreV1().PersistentVolumes(), client.StorageV1().VolumeAttributesClasses()
	claims := client.CoreV1().PersistentVolumeClaims("default")
	createClaim(t, client, "x", claimSpec(nil, corev1.ReadWriteOnce))
	_, volumeErr := volumes.Create(t.Context(), &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "x"},
		Spec: corev1.PersistentVolumeSpec{AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadOnlyMany},
			Capacity: corev1.ResourceList{"storage": resource.MustParse("1Gi")}, StorageClassName: "by-hand",
			PersistentVolumeSource: corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/srv"}}}},
		metav1.CreateOptions{})
	_, classErr := classes.Create(t.Context(), &storagev1.VolumeAttributesClass{ObjectMeta: metav1.ObjectMeta{Name: "x"},
		DriverName: "example.com", Parameters: map[string]string{"a": "b"}}, metav1.CreateOptions{})
	if err := errors.Join(volumeErr, classErr); err != nil {
		t.Fatal(err)
	}
	for kind, remove := range map[string]func(context.Context, string, metav1.DeleteOptions) error{
		"PersistentVolumeClaim": claims.Delete, "PersistentVolume": volumes.Delete, "VolumeAttributesClass": classes.Delete,
	} {
		apiservertest.Eventually(t, func(ctx context.Context) string {
			if err := remove(ctx, "x", metav1.DeleteOptions{}); !apierrors.IsNotFound(err) {
				return fmt.Sprintf("the %s still exists (%v)", kind, err)
			}
			return ""
		})
	}
}
