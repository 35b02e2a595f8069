package images

import (
	"context"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	applycorev1 "k8s.io/client-go/applyconfigurations/core/v1"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
)

// The ConfigMap through which development tools find the registry (KEP-1755). Only one with this label is deleted:
// users write the same ConfigMap for registries of their own.
const (
	hostingConfigMapName = "local-registry-hosting"
	managedByLabel       = "app.kubernetes.io/managed-by"
	managerName          = "minato"
)

// PublishRegistryHost tells development tools the address of the registry. An empty host withdraws the address. known
// must be running.
func PublishRegistryHost(ctx context.Context, client kubernetes.Interface, informer coreinformers.ConfigMapInformer,
	host string) error {
	maps := client.CoreV1().ConfigMaps(metav1.NamespacePublic)
	var err error
	if host != "" {
		object := applycorev1.ConfigMap(hostingConfigMapName, metav1.NamespacePublic).WithLabels(map[string]string{managedByLabel: managerName}).
			WithData(map[string]string{"localRegistryHosting.v1": fmt.Sprintf("host: %q\n", host)})
		_, err = maps.Apply(ctx, object, metav1.ApplyOptions{FieldManager: managerName, Force: true})
	} else if cache.WaitForCacheSync(ctx.Done(), informer.Informer().HasSynced) {
		old, missing := informer.Lister().ConfigMaps(metav1.NamespacePublic).Get(hostingConfigMapName)
		if missing == nil && old.Labels[managedByLabel] == managerName {
			err = maps.Delete(ctx, hostingConfigMapName, metav1.DeleteOptions{})
		}
	}

	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("announce the image registry: %w", err)
	}
	return nil
}
