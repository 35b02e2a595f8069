// Package kubeproxy holds minato's dataplane against kube-proxy's own tests: what those expect of packets, of endpoints
// and of flows is what our plan, our rules and real packets have to do.
//
// The cases are taken from upstream's test functions while they run (package upstream); none is copied. Where minato
// differs on purpose, or has no such setting, the case is named in a table with the reason, and the table is tested as
// well: an entry that is no longer true fails.
//
// TestMinatoInThePlaceOfKubeProxy needs no cases: it sends the same probes through kube-proxy's proxier and through
// minato-agent, in several kinds of networks, and compares the results.
//
// In all these tests, another load balancer has given the addresses. Where minato has, it closes more than kube-proxy
// on purpose: see TestSourceRangesCloseEveryExternalAddressToStrangers in test/kernel/dataplane.
//
// It has a module of its own, so that minato itself does not depend on kube-proxy.
package kubeproxy
