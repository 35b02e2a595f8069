//go:build linux

package kernel_test

import (
	"testing"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/guard"
	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

// panicking is a kernel whose next commit panics if it is armed.
type panicking struct {
	*nfnltest.Kernel
	armed bool
}

func (k *panicking) Commit(b *nfnl.Batch) error {
	if k.armed {
		k.armed = false
		panic("injected")
	}
	return k.Kernel.Commit(b)
}

func TestAfterAPanicResetMakesTheApplierReadTheKernel(t *testing.T) {
	k := &panicking{Kernel: nfnltest.New()}
	a, err := kernel.Open(kernel.Config{Kernel: k, ServiceCIDRs: serviceCIDRs})
	if err != nil {
		t.Fatal(err)
	}
	apply(t, a, snapshot(web("a", 1, "10.244.1.5")))
	next := snapshot(web("a", 1, "10.244.1.6"), web("b", 2, "10.244.1.7"))
	k.armed = true
	if guard.Run(func() { _, _ = a.Program(t.Context(), next) }) == nil {
		t.Fatal("Program committed nothing")
	}
	a.Reset()
	apply(t, a, next)
	expect(t, k.Kernel, key(model.Inside, "10.96.0.1:80", model.TCP), "dnat [10.244.1.6:8080] masquerade=false")
	expect(t, k.Kernel, key(model.Inside, "10.96.0.2:80", model.TCP), "dnat [10.244.1.7:8080] masquerade=false")
}
