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
	hosting   = "local-registry-hosting"
	managedBy = "app.kubernetes.io/managed-by"
	manager   = "minato"
)

// PublishRegistryHost tells development tools the address of the registry. An empty host withdraws the address. known
// must be running.
func PublishRegistryHost(ctx context.Context, client kubernetes.Interface, known coreinformers.ConfigMapInformer,
	host string) error {
	maps := client.CoreV1().ConfigMaps(metav1.NamespacePublic)
	var err error
	if host != "" {
		object := applycorev1.ConfigMap(hosting, metav1.NamespacePublic).WithLabels(map[string]string{managedBy: manager}).
			WithData(map[string]string{"localRegistryHosting.v1": fmt.Sprintf("host: %q\n", host)})
		_, err = maps.Apply(ctx, object, metav1.ApplyOptions{FieldManager: manager, Force: true})
	} else if cache.WaitForCacheSync(ctx.Done(), known.Informer().HasSynced) {
		old, missing := known.Lister().ConfigMaps(metav1.NamespacePublic).Get(hosting)
		if missing == nil && old.Labels[managedBy] == manager {
			err = maps.Delete(ctx, hosting, metav1.DeleteOptions{})
		}
	}

	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("announce the image registry: %w", err)
	}
	return nil
}
