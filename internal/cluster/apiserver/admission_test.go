package apiserver_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	resourcev1 "k8s.io/api/resource/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"minato/internal/cluster/apiserver"
	"minato/test/kit/apiservertest"
)

// warned returns a client with all permissions, and a recorder of the warnings that it gets.
func warned(t *testing.T, s *apiserver.Server) (kubernetes.Interface, *recorder) {
	warnings := &recorder{}
	api := s.PrivilegedConfig()
	api.WarningHandler = warnings
	return apiservertest.ClientForConfig(t, api), warnings
}

func createNamespace(t *testing.T, client kubernetes.Interface, name string, labels map[string]string) {
	t.Helper()
	ns := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: labels}}
	if _, err := client.CoreV1().Namespaces().Create(t.Context(), ns, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	// No controller runs here to create the ServiceAccount.
	account := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default"}}
	if _, err := client.CoreV1().ServiceAccounts(name).Create(t.Context(), account, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}

func privilegedPod() corev1.PodSpec {
	yes := true
	return corev1.PodSpec{Containers: []corev1.Container{{Name: "c", Image: "i",
		SecurityContext: &corev1.SecurityContext{Privileged: &yes}}}}
}

func TestPodSecurityLabels(t *testing.T) {
	log := &sharedBuffer{}
	cfg := apiservertest.Config(t, t.TempDir())
	cfg.Log = slog.New(slog.NewTextHandler(io.MultiWriter(log, t.Output()), nil))
	s := apiservertest.StartWithConfig(t, cfg)
	client, warnings := warned(t, s)
	const violation = `privileged (container "c" must not set securityContext.privileged=true)`
	for mode, tt := range map[string]struct{ pod, deployment, log bool }{ // whether each of them reports the violation
		"enforce": {true, true, false},
		"warn":    {true, true, false},
		"audit":   {false, false, true},
		"none":    {false, false, false},
	} {
		t.Run(mode, func(t *testing.T) {
			createNamespace(t, client, mode, map[string]string{"pod-security.kubernetes.io/" + mode: "baseline"})
			warnings.texts = nil
			pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "p"}, Spec: privilegedPod()}
			_, err := client.CoreV1().Pods(mode).Create(t.Context(), pod, metav1.CreateOptions{})
			if apierrors.IsForbidden(err) != (mode == "enforce") || err != nil && mode != "enforce" {
				t.Errorf("creating the pod: %v", err)
			}
			if told := strings.Join(append(warnings.texts, text(err)), " "); strings.Contains(told, violation) != tt.pod {
				t.Errorf("the client of the pod was told %q", told)
			}
			warnings.texts = nil
			labels := map[string]string{"app": "d"}
			deployment := &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Name: "d"}, Spec: appsv1.DeploymentSpec{
				Selector: &metav1.LabelSelector{MatchLabels: labels},
				Template: corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels}, Spec: privilegedPod()},
			}}
			if _, err := client.AppsV1().Deployments(mode).Create(t.Context(), deployment, metav1.CreateOptions{}); err != nil {
				t.Errorf("creating the Deployment: %v", err)
			}
			if told := strings.Join(warnings.texts, " "); strings.Contains(told, violation) != tt.deployment {
				t.Errorf("the client of the Deployment was told %q", told)
			}
			logged := func(context.Context) string {
				if !strings.Contains(log.String(), "resource=deployments namespace="+mode) {
					return "no violation in the log"
				}
				return ""
			}
			if tt.log {
				apiservertest.Eventually(t, logged) // the API answers before it writes the log
			} else if logged(t.Context()) == "" {
				t.Errorf("the log has a violation")
			}
		})
	}
	t.Run("of a namespace that has pods already", func(t *testing.T) {
		warnings.texts = nil
		patch := []byte(`{"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}`)
		// Upstream checks the pods in the informer, which may lag behind the API.
		apiservertest.Eventually(t, func(context.Context) string {
			_, err := client.CoreV1().Namespaces().Patch(t.Context(), "none", types.MergePatchType, patch,
				metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
			if told := strings.Join(warnings.texts, " "); err != nil ||
				!strings.Contains(told, `existing pods in namespace "none" violate`) {
				return "told " + told + text(err)
			}
			return ""
		})
	})
}

// sharedBuffer is a buffer for concurrent use.
type sharedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *sharedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *sharedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

func TestPodsOverAQuotaAreRefused(t *testing.T) {
	client := apiservertest.Client(t, apiservertest.Start(t, t.TempDir()))
	hard := corev1.ResourceList{"pods": resource.MustParse("1")}
	quota := &corev1.ResourceQuota{ObjectMeta: metav1.ObjectMeta{Name: "q"}, Spec: corev1.ResourceQuotaSpec{Hard: hard}}
	quota, err := client.CoreV1().ResourceQuotas("default").Create(t.Context(), quota, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	// A quota admits no pod until its controller has counted the pods. The controller does not run here.
	quota.Status = corev1.ResourceQuotaStatus{Hard: hard, Used: corev1.ResourceList{"pods": resource.MustParse("0")}}
	if _, err := client.CoreV1().ResourceQuotas("default").UpdateStatus(t.Context(), quota,
		metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	create := func(name string) error {
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name},
			Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "c", Image: "i"}}}}
		_, err := client.CoreV1().Pods("default").Create(t.Context(), pod, metav1.CreateOptions{})
		return err
	}
	apiservertest.Eventually(t, func(context.Context) string { return text(create("first")) })
	if err := create("second"); !apierrors.IsForbidden(err) ||
		!strings.Contains(err.Error(), "exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1") {
		t.Errorf("the second pod got %v", err)
	}
}

func TestObjectsThatAreNotEnforcedAreStoredWithAWarning(t *testing.T) {
	client, warnings := warned(t, apiservertest.Start(t, t.TempDir()))
	meta := metav1.ObjectMeta{Name: "o"}
	for name, tt := range map[string]struct {
		create func() error
		want   string
	}{
		"NetworkPolicy": {func() error {
			_, err := client.NetworkingV1().NetworkPolicies("default").Create(t.Context(),
				&networkingv1.NetworkPolicy{ObjectMeta: meta}, metav1.CreateOptions{})
			return err
		}, "NetworkPolicies are turned off, so all traffic stays allowed"},
		"CSIDriver": {func() error {
			_, err := client.StorageV1().CSIDrivers().Create(t.Context(), &storagev1.CSIDriver{ObjectMeta: meta},
				metav1.CreateOptions{})
			return err
		}, "no CSI drivers"},
		"ResourceClaim": {func() error {
			_, err := client.ResourceV1().ResourceClaims("default").Create(t.Context(),
				&resourcev1.ResourceClaim{ObjectMeta: meta}, metav1.CreateOptions{})
			return err
		}, "no devices"},
		"ConfigMap": {func() error {
			_, err := client.CoreV1().ConfigMaps("default").Create(t.Context(), &corev1.ConfigMap{ObjectMeta: meta},
				metav1.CreateOptions{})
			return err
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			warnings.texts = nil
			if err := tt.create(); err != nil {
				t.Fatal(err)
			}
			if told := strings.Join(warnings.texts, "\n"); !strings.Contains(told, tt.want) || tt.want == "" && told != "" {
				t.Errorf("warned %q, want %q", told, tt.want)
			}
		})
	}
}
