package apiserver

import (
	"context"
	"path"
	"time"

	etcdkubernetes "go.etcd.io/etcd/client/v3/kubernetes"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/klog/v2"
)

// leaseSaveTimeout limits how long shutdown waits to write the nodes' in-memory Leases to etcd.
const leaseSaveTimeout = 2 * time.Second

// newClient returns the store client for one resource, its compactor, and a function that closes the client. Leases are
// served from a mirror in memory, because writing every node heartbeat would wear out an SD card.
func (b storageBackend) newClient(cfg *storagebackend.ConfigForResource, prefix string) (_ *etcdkubernetes.Client,
	_ etcd3.Compactor, disconnect func(), _ error) {
	if cfg.GroupResource != coordinationv1.Resource("leases") {
		kube := &etcdkubernetes.Client{Client: b.store.NewClient()}
		kube.Kubernetes = kube // the client provides its own default implementation
		return kube, b.store, func() { kube.Close() }, nil
	}

	// A heartbeat is a kubelet's update of its own Lease in kube-node-lease.
	leases := path.Join(cfg.Prefix, prefix)
	isHeartbeat := func(ctx context.Context, key string) bool {
		folder, node := path.Split(key)
		user, ok := request.UserFrom(ctx)
		return ok && user.GetName() == "system:node:"+node && folder == leases+"/"+corev1.NamespaceNodeLease+"/"
	}

	mirror, err := b.store.NewHeartbeatMirror(context.Background(), leases+"/", isHeartbeat)
	if err != nil {
		return nil, nil, nil, err
	}

	return mirror.Client(), mirror, func() {
		ctx, cancel := context.WithTimeout(context.Background(), leaseSaveTimeout)
		defer cancel()
		if err := mirror.Close(ctx); err != nil {
			klog.ErrorS(err, "saving the Leases of the nodes failed; their kubelets renew them at the next start")
		}
	}, nil
}
