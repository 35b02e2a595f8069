package scheduler

import (
	"k8s.io/client-go/informers"
	"k8s.io/client-go/informers/core"
	corev1 "k8s.io/client-go/informers/core/v1"
)

// activePodsFactory is an informer factory whose pod informer omits terminated pods. Upstream's scheduler would
// otherwise count their resource requests against their Nodes.
type activePodsFactory struct {
	informers.SharedInformerFactory
	pods informers.SharedInformerFactory // used only for pods
}

func (f activePodsFactory) Core() core.Interface {
	return activePodsCore{f.SharedInformerFactory.Core(), f.pods}
}

type activePodsCore struct {
	core.Interface
	pods informers.SharedInformerFactory
}

func (c activePodsCore) V1() corev1.Interface { return activePodsCoreV1{c.Interface.V1(), c.pods} }

type activePodsCoreV1 struct {
	corev1.Interface
	pods informers.SharedInformerFactory
}

func (v activePodsCoreV1) Pods() corev1.TypedPodInformer { return v.pods.Core().V1().Pods() }
