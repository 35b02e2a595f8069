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

// These constants identify the ConfigMap through which development tools discover the registry (KEP-1755). Users create
// the same ConfigMap for their own registries, so minato deletes it only if it has minato's managed-by label.
const (
	registryConfigMapName = "local-registry-hosting"
	managedByLabel        = "app.kubernetes.io/managed-by"
	managerName           = "minato"
)

// PublishRegistryHost advertises the registry's address to development tools in a ConfigMap. An empty host removes the
// ConfigMap. The informer must be running.
func PublishRegistryHost(ctx context.Context, client kubernetes.Interface, informer coreinformers.ConfigMapInformer,
	host string) error {
	configMaps := client.CoreV1().ConfigMaps(metav1.NamespacePublic)

	var err error
	if host != "" {
		configMap := applycorev1.ConfigMap(registryConfigMapName, metav1.NamespacePublic).
			WithLabels(map[string]string{managedByLabel: managerName}).
			WithData(map[string]string{"localRegistryHosting.v1": fmt.Sprintf("host: %q\n", host)})
		_, err = configMaps.Apply(ctx, configMap, metav1.ApplyOptions{FieldManager: managerName, Force: true})
	} else if ownsRegistryConfigMap(ctx, informer) {
		err = configMaps.Delete(ctx, registryConfigMapName, metav1.DeleteOptions{})
	}

	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("announce the image registry: %w", err)
	}
	return nil
}

// ownsRegistryConfigMap waits for the informer to sync, and reports whether minato manages the registry ConfigMap.
func ownsRegistryConfigMap(ctx context.Context, informer coreinformers.ConfigMapInformer) bool {
	if !cache.WaitForCacheSync(ctx.Done(), informer.Informer().HasSynced) {
		return false
	}
	configMap, err := informer.Lister().ConfigMaps(metav1.NamespacePublic).Get(registryConfigMapName)
	return err == nil && configMap.Labels[managedByLabel] == managerName
}
