package apiserver

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	api "k8s.io/kubernetes/pkg/apis/core"
	"k8s.io/kubernetes/pkg/registry/core/service/portallocator"
	portcontroller "k8s.io/kubernetes/pkg/registry/core/service/portallocator/controller"
)

// portRepairInterval is how often leaked NodePorts are searched for; upstream uses 3 minutes. A leaked port is released
// after three intervals, which must be longer than any request can take. Tests shorten it.
var portRepairInterval = 30 * time.Second

func (r PortRange) toUtilPortRange() utilnet.PortRange {
	return utilnet.PortRange{Base: int(r.First), Size: int(r.Last) - int(r.First) + 1}
}

// repairNodePorts starts upstream's NodePort repair loop, which runs until ctx ends. The loop is needed because when
// two updates of a Service race, the retried one can leak a port, or release a port that is still in use.
func (s *Server) repairNodePorts(ctx context.Context) {
	interval := portRepairInterval
	repair := portcontroller.NewRepair(interval, nodePortServiceClient{s.client.CoreV1().Services(""), ctx},
		s.client.EventsV1(), s.cfg.NodePortRange.toUtilPortRange(), s.nodePorts)
	stop := make(chan struct{})
	context.AfterFunc(ctx, func() { close(stop) })
	s.running.Go(func() {
		select {
		case <-time.After(interval): // no repair is needed yet: reservePorts has just read all Services
			repair.RunUntil(func() {}, stop)
		case <-stop:
		}
	})
}

// nodePortRegistry lets the repair loop work on the allocator in memory, so it never writes to the store.
type nodePortRegistry struct {
	allocator    *portallocator.PortAllocator
	lastSnapshot api.RangeAllocation // as of the last Get
}

// Get implements rangeallocation.RangeRegistry.
func (p *nodePortRegistry) Get() (*api.RangeAllocation, error) {
	err := p.allocator.Snapshot(&p.lastSnapshot)
	return p.lastSnapshot.DeepCopy(), err
}

// CreateOrUpdate applies the repair loop's changes to the allocator. It applies only the differences from the last Get,
// so that ports that API requests have allocated or released since then are left alone.
func (p *nodePortRegistry) CreateOrUpdate(repaired *api.RangeAllocation) error {
	before, err := portallocator.NewFromSnapshot(&p.lastSnapshot)
	if err != nil {
		return err
	}

	after, err := portallocator.NewFromSnapshot(repaired)
	if err != nil {
		return err
	}

	before.ForEach(func(port int) {
		if !after.Has(port) {
			_ = p.allocator.Release(port) // cannot fail in memory
		}
	})

	after.ForEach(func(port int) {
		if !before.Has(port) {
			_ = p.allocator.Allocate(port) // fails if a request has allocated it meanwhile
		}
	})
	return nil
}

// nodePortServiceClient is the repair loop's Service client. It lists only the Services that can have NodePorts, and
// cancels its requests when the API stops.
type nodePortServiceClient struct {
	corev1client.ServiceInterface
	ctx context.Context
}

func (s nodePortServiceClient) Services(string) corev1client.ServiceInterface { return s }

func (s nodePortServiceClient) List(context.Context, metav1.ListOptions) (*corev1.ServiceList, error) {
	return s.ServiceInterface.List(s.ctx, metav1.ListOptions{FieldSelector: "spec.type!=ClusterIP"})
}
