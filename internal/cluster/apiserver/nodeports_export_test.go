package apiserver

import (
	"testing"
	"time"

	"k8s.io/kubernetes/pkg/registry/core/service/portallocator"
)

// RepairPortsEvery changes the interval for the servers that a test starts.
func RepairPortsEvery(t *testing.T, interval time.Duration) {
	before := portRepairInterval
	portRepairInterval = interval
	t.Cleanup(func() { portRepairInterval = before })
}

// PortAllocator lets a test cause what racing updates cause only sometimes.
func (s *Server) PortAllocator() portallocator.Interface { return s.nodePorts.allocator }
