//go:build linux

package kubelet

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"minato/internal/cluster/kubelet/volumes"
)

// watchConfigMapsAndSecrets calls changed for each ConfigMap and Secret that changes, until ctx is done. The informers
// may be nil.
func watchConfigMapsAndSecrets(ctx context.Context, configMaps, secrets cache.SharedIndexInformer,
	changed func(kind volumes.Kind, namespace, name string)) error {
	for kind, informer := range map[volumes.Kind]cache.SharedIndexInformer{
		volumes.ConfigMap: configMaps,
		volumes.Secret:    secrets,
	} {
		if informer == nil {
			continue
		}

		notify := func(o any) {
			if name, err := cache.DeletionHandlingObjectToName(o); err == nil {
				changed(kind, name.Namespace, name.Name)
			}
		}

		registration, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
			AddFunc:    notify,
			DeleteFunc: notify,
			UpdateFunc: func(oldObj, newObj any) {
				oldVersion := oldObj.(metav1.Object).GetResourceVersion()
				newVersion := newObj.(metav1.Object).GetResourceVersion()
				if oldVersion != newVersion { // not just a resync
					notify(newObj)
				}
			},
		})
		if err != nil {
			return fmt.Errorf("watch objects of kind %s: %w", kind, err)
		}
		defer informer.RemoveEventHandler(registration)
	}

	<-ctx.Done()
	return nil
}
