package controllers

import (
	"context"
	"sync"
	"time"

	"k8s.io/apiserver/pkg/server/dynamiccertificates"
	v1 "k8s.io/client-go/informers/certificates/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/controller/certificates/approver"
	"k8s.io/kubernetes/pkg/controller/certificates/cleaner"
	publisher "k8s.io/kubernetes/pkg/controller/certificates/clustertrustbundlepublisher"
	"k8s.io/kubernetes/pkg/controller/certificates/signer"
	"k8s.io/utils/clock"
)

// certificateLifetime is the longest lifetime of a signed certificate. It is upstream's default.
const certificateLifetime = 365 * 24 * time.Hour

// addCertificateControllers adds the controllers that approve, sign and delete CertificateSigningRequests. They start
// with the first request, because most clusters have none.
func (b *builder) addCertificateControllers() {
	requests := b.informers.Certificates().V1().CertificateSigningRequests()
	needs := map[cache.SharedIndexInformer]func(any) bool{requests.Informer(): anyObject}
	b.addWhenNeeded("certificate requests", needs, func(ctx context.Context) {
		var running sync.WaitGroup
		defer running.Wait()

		type signerConstructor func(context.Context, kubernetes.Interface, v1.CertificateSigningRequestInformer,
			string, string, time.Duration) (*signer.CSRSigningController, error)
		constructors := []signerConstructor{
			signer.NewKubeletServingCSRSigningController,
			signer.NewKubeletClientCSRSigningController,
			signer.NewKubeAPIServerClientCSRSigningController,
		}
		for _, newSigner := range constructors {
			s, err := newSigner(ctx, b.client, requests, b.cfg.SigningCAFile, b.cfg.SigningCAFile, certificateLifetime)
			if err != nil {
				klog.FromContext(ctx).Error(err, "start a signer of certificates")
				continue
			}
			running.Go(func() { s.Run(ctx, 1) })
		}

		running.Go(func() { approver.NewCSRApprovingController(ctx, b.client, requests).Run(ctx, 1) })
		running.Go(func() {
			cleaner.NewCSRCleanerController(b.client.CertificatesV1().CertificateSigningRequests(), requests).Run(ctx, 1)
		})
	})
}

// addPodCertificateCleaner adds the controller that deletes old PodCertificateRequests, with upstream's default
// intervals.
func (b *builder) addPodCertificateCleaner() {
	requests := b.informers.Certificates().V1().PodCertificateRequests()
	needs := map[cache.SharedIndexInformer]func(any) bool{requests.Informer(): anyObject}
	b.addWhenNeeded("pod certificate requests", needs, func(ctx context.Context) {
		cleaner.NewPCRCleanerController(b.client, requests, clock.RealClock{}, 15*time.Minute, 5*time.Minute).Run(ctx, 1)
	})
}

// addTrustBundlePublisher adds the controller that publishes the API server's CA as a ClusterTrustBundle.
func (b *builder) addTrustBundlePublisher() {
	var bundle publisher.PublisherRunner
	ca, err := dynamiccertificates.NewStaticCAContent("root-ca", b.cfg.RootCA)
	if err == nil {
		bundle, err = publisher.NewGAClusterTrustBundlePublisher("kubernetes.io/kube-apiserver-serving", ca, b.client)
	}
	b.add("kube-apiserver-serving-clustertrustbundle-publisher", err, func(ctx context.Context) { bundle.Run(ctx) })
}
