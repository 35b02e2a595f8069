//go:build linux

package kubeadm

import (
	"fmt"
	"strings"
	"testing"
)

// startKeepalived gives the layout's Endpoint to the last node whose API server works, with the configuration of the
// guide.
func (c *Cluster) startKeepalived(t testing.TB, m *Machine) {
	t.Helper()
	config := strings.Split(readFile(t, "../../../docs/guides/control-plane.md"), "```")[1]
	m.WriteFile(t, "/etc/keepalived/keepalived.conf", strings.NewReplacer("192.168.1.200", c.layout.Endpoint,
		"priority 100", fmt.Sprint("priority ", 100+m.number())).Replace(config))
	m.Start(t, "keepalived", "--dont-fork", "--log-console", "--vrrp")
}

// copyEtcd copies the data of all members at one moment, as snapshots of their disks would. restore puts the copies
// back, and restarts the control planes and the kubelets.
func (c *Cluster) copyEtcd(t testing.TB) (restore func()) {
	t.Helper()
	inTurn := func(scripts ...string) {
		for _, script := range scripts {
			for _, m := range c.Nodes {
				m.Run(t, "sh", "-ec", script)
			}
		}
	}
	const pause = "kill -STOP $(pidof etcd)"
	inTurn(pause, "cp -a /var/lib/etcd/member /var/lib/copy", "kill -CONT $(pidof etcd)")
	return func() {
		inTurn(systemctlPath+" stop kubelet", "kill -9 $(pidof etcd kube-apiserver kube-controller-manager kube-scheduler)",
			"rm -r /var/lib/etcd/member; mv /var/lib/copy /var/lib/etcd/member", systemctlPath+" restart kubelet")
		c.Outside.Eventually(t, c.kubectl("get", "--raw=/readyz")...)
	}
}
