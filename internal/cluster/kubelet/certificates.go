//go:build linux

package kubelet

import (
	"context"
	"maps"
	"slices"
	"sync"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/record"
	"k8s.io/kubernetes/pkg/kubelet/clustertrustbundle"
	"k8s.io/kubernetes/pkg/kubelet/podcertificate"
	"k8s.io/utils/clock"
	"k8s.io/utils/ptr"
)

// certificates implements volumes.Certificates with upstream's managers. They begin to watch the API when the first pod
// needs them.
type certificates struct {
	ctx        context.Context // bounds the lifetime of the managers
	cancel     context.CancelFunc
	goroutines sync.WaitGroup
	bundles    clustertrustbundle.Manager
	issuer     func() podcertificate.Manager

	mu   sync.Mutex
	pods map[types.UID]*v1.Pod // pods that have asked for a certificate
}

func newCertificates(client kubernetes.Interface, node string, events record.EventRecorder) *certificates {
	const cachedBundles = 256
	c := &certificates{pods: make(map[types.UID]*v1.Pod)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.bundles = clustertrustbundle.NewLazyInformerManager(c.ctx, client, cachedBundles)

	factoryForNode := func(field string) informers.SharedInformerFactory {
		return informers.NewSharedInformerFactoryWithOptions(client, 0,
			informers.WithTweakListOptions(func(o *metav1.ListOptions) { o.FieldSelector = field + "=" + node }))
	}

	// The issuer and its two watches start on first use, when a pod asks for a certificate.
	c.issuer = sync.OnceValue(func() podcertificate.Manager {
		requests := factoryForNode("spec.nodeName").Certificates().V1().PodCertificateRequests()
		nodes := factoryForNode("metadata.name").Core().V1().Nodes()
		m := podcertificate.NewIssuingManager(client, c, events, requests, nodes, types.NodeName(node), clock.RealClock{})
		c.goroutines.Go(func() { requests.Informer().RunWithContext(c.ctx) })
		c.goroutines.Go(func() { nodes.Informer().RunWithContext(c.ctx) })
		c.goroutines.Go(func() { m.Run(c.ctx) })
		return m
	})
	return c
}

func (c *certificates) stop() {
	c.cancel()
	c.goroutines.Wait()
}

// TrustAnchors returns the trust anchors of the ClusterTrustBundles that spec selects.
func (c *certificates) TrustAnchors(spec *v1.ClusterTrustBundleProjection) ([]byte, error) {
	if spec.Name != nil {
		return c.bundles.GetTrustAnchorsByName(c.ctx, *spec.Name, isTrue(spec.Optional))
	}
	return c.bundles.GetTrustAnchorsBySigner(c.ctx, ptr.Deref(spec.SignerName, ""), spec.LabelSelector,
		isTrue(spec.Optional))
}

// Credentials returns the private key and certificate chain for one source of a pod's projected volume. The first call
// for a pod starts issuing its certificates.
func (c *certificates) Credentials(pod *v1.Pod, volume string, source int) (key, chain []byte, err error) {
	c.mu.Lock()
	known := c.pods[pod.UID] != nil
	c.pods[pod.UID] = pod
	c.mu.Unlock()

	if !known {
		c.issuer().TrackPod(c.ctx, pod)
	}
	return c.issuer().GetPodCertificateCredentialBundle(c.ctx, pod.Namespace, pod.Name, string(pod.UID), volume, source)
}

// forgetPod drops a pod's keys and stops renewing them.
func (c *certificates) forgetPod(uid types.UID) {
	c.mu.Lock()
	pod := c.pods[uid]
	delete(c.pods, uid)
	c.mu.Unlock()
	if pod != nil {
		c.issuer().ForgetPod(c.ctx, pod)
	}
}

// GetPodByUID implements podcertificate.PodManager.
func (c *certificates) GetPodByUID(uid types.UID) (*v1.Pod, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pod, ok := c.pods[uid]
	return pod, ok
}

// GetPods implements podcertificate.PodManager.
func (c *certificates) GetPods() []*v1.Pod {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.pods))
}
