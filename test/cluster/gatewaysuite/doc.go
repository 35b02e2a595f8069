// Package gatewaysuite only chooses the version of the Gateway API's conformance suite and of its echo server. It is a
// module of its own, because the suite needs newer libraries than minato uses. TestGatewayConformance in
// test/cluster/kubeadm builds both from upstream's source and runs them.
package gatewaysuite
