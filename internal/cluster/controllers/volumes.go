package controllers

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"
	csitranslation "k8s.io/csi-translation-lib"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/controller/volume/ephemeral"
	"k8s.io/kubernetes/pkg/controller/volume/expand"
	"k8s.io/kubernetes/pkg/controller/volume/persistentvolume"
	"k8s.io/kubernetes/pkg/controller/volume/pvcprotection"
	"k8s.io/kubernetes/pkg/controller/volume/pvprotection"
	"k8s.io/kubernetes/pkg/controller/volume/vacprotection"
	"k8s.io/kubernetes/pkg/volume"
	"k8s.io/kubernetes/pkg/volume/csimigration"

	"minato/internal/cluster/localpv"
)

// claimSyncPeriod is upstream's default of --pvclaimbinder-sync-period.
const claimSyncPeriod = 15 * time.Second

// addVolumeControllersWhenNeeded adds the persistent volume controllers. Many clusters have no volumes, so they are
// created only once a claim, a volume, a VolumeAttributesClass or a pod with an ephemeral volume exists.
func (b *builder) addVolumeControllersWhenNeeded() {
	core := b.informers.Core().V1()
	b.buildWhenNeeded("persistent volumes", map[cache.SharedIndexInformer]func(any) bool{
		core.PersistentVolumeClaims().Informer():                        anyObject,
		core.PersistentVolumes().Informer():                             anyObject,
		b.informers.Storage().V1().VolumeAttributesClasses().Informer(): anyObject,
		core.Pods().Informer():                                          hasEphemeralClaim,
	}, (*builder).addVolumeControllers)
}

func hasEphemeralClaim(pod any) bool {
	return slices.ContainsFunc(pod.(*corev1.Pod).Spec.Volumes, func(v corev1.Volume) bool { return v.Ephemeral != nil })
}

func (b *builder) addVolumeControllers(ctx context.Context) {
	core := b.informers.Core().V1()
	plugins := []volume.VolumePlugin{localpv.Plugin{Dir: b.cfg.VolumeDir}}
	claims := core.PersistentVolumeClaims()
	volumes := core.PersistentVolumes()
	pods := core.Pods()

	binder, err := persistentvolume.NewController(ctx, persistentvolume.ControllerParameters{
		KubeClient:                claimHintClient{b.client},
		SyncPeriod:                claimSyncPeriod,
		VolumePlugins:             plugins,
		VolumeInformer:            volumes,
		ClaimInformer:             claims,
		ClassInformer:             b.informers.Storage().V1().StorageClasses(),
		PodInformer:               pods,
		NodeInformer:              core.Nodes(),
		EnableDynamicProvisioning: true,
	})
	b.add("persistentvolume-binder", err, func(ctx context.Context) { binder.Run(ctx) })

	translator := csitranslation.New()
	expander, err := expand.NewExpandController(ctx, b.client, claims, plugins, translator,
		csimigration.NewPluginManager(translator))
	b.add("persistentvolume-expander", err, func(ctx context.Context) { expander.Run(ctx) })

	log := klog.FromContext(ctx)
	claimProtection, err := pvcprotection.NewPVCProtectionController(log, claims, pods, b.client)
	b.add("persistentvolumeclaim-protection", err, func(ctx context.Context) { claimProtection.Run(ctx, 1) })

	volumeProtection, err := pvprotection.NewPVProtectionController(log, volumes, b.client)
	b.add("persistentvolume-protection", err, func(ctx context.Context) { volumeProtection.Run(ctx, 1) })

	classProtection, err := vacprotection.NewVACProtectionController(log, b.client, claims, volumes,
		b.informers.Storage().V1().VolumeAttributesClasses())
	b.add("volumeattributesclass-protection", err, func(ctx context.Context) { classProtection.Run(ctx, 1) })

	ephemerals, err := ephemeral.NewController(ctx, b.client, pods, claims)
	b.add("ephemeral-volume", err, func(ctx context.Context) { ephemerals.Run(ctx, 1) })
}
