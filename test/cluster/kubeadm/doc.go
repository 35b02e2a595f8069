//go:build linux

// Package kubeadm makes a cluster with `kubeadm init` and `kubeadm join` on one machine, for tests of minato beside
// kube-proxy and CoreDNS and in their place. The control plane runs as static pods. The pod network is like flannel's:
// a bridge on each node, VXLAN between the nodes, and flannel's rules.
//
//	                               router .1 ── an internet that exists only in the test
//	   ┌───────────┬───────────┬─────┴─────┬───────────┐      eth0: 172.30.0.0/24
//	outside .9  control .10  node1 .11  node2 .12  node3 .13
//	   └───────────┴───────────┴───────────┴───────────┘      eth1: 172.31.0.0/24
//
// Each of the five is a Machine: namespaces that make it a computer of its own for the programs on it. It ends with its
// test, even if the test is killed. All images come from a registry on the machine outside, which is no Node. A Layout
// chooses other nodes, kubeadm's add-ons, dual stack, several control planes or the real Flannel.
//
// clusterip_test.go has the smallest test: NewWith starts a cluster, pushAgent and installChart install minato, and
// Kubectl and Machine.Eventually use it.
//
// TestTable compares minato with kube-proxy and CoreDNS. In most other tests, clients use the Services all the time
// while the test changes something, and no connection may fail; see clients_test.go.
//
// A profile makes such a cluster behave like Talos, k3s or one with Cilium; see profile_test.go.
//
// docs/design/tests.md says how to run the tests, and where the programs come from. The package has a module of its
// own, so that minato itself does not depend on all this.
package kubeadm
