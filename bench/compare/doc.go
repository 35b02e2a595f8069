// Package compare measures minato-agent beside the programs that do the same work: kube-proxy in its nftables and
// iptables modes, CoreDNS 1.15.0, NSD, nginx, haproxy, Traefik and MetalLB's speaker. All of them get the same objects
// from the same API (test/kit/fakeapi) or from a file, in the same run. `make bench SUITE=compare` prints the rows of
// bench/RESULTS.md:
//
//	TestNode         memory and processor time of a node, idle and while endpoints change
//	TestNodeChanges  what a change of one of 5,000 Nodes costs an agent
//	TestIdleProxies  the requests and the memory of an idle proxy among 5,000 Nodes
//	TestNodeWatches  what the Nodes' status reports cost a real API server for each agent, with and without the node list
//	TestProxies      the first sync of a proxy, and one changed endpoint
//	TestConnections  what a connection through a Service costs
//	TestPolicies     what NetworkPolicies cost a change of a pod and a connection, beside kube-router's engine
//	TestDNS          what a question costs
//	TestIngress      what a request (also over HTTP/3), a TLS handshake and an idle connection cost an Ingress proxy
//	TestGateway      how soon a new HTTPRoute works, whether edits lose requests, and what routes and requests cost
//	TestNewName      from a new Service to the first answer with its address
//	TestBGP          how soon two routers have all routes, the speaker's memory, and what one change costs
//	TestBGPRoutes    prints no rows, but checks that a router gets the same routes from minato and from MetalLB
//
// bench/kubeproxy pins the version of kube-proxy, and test/e2e/installs that of MetalLB. With -other-agents, other
// builds of minato-agent take turns with this one in TestProxies and TestConnections, which shows whether a change has
// made it slower.
//
// TestIngress takes nginx, haproxy, traefik and h2load from PATH, so put the newest versions first. -cases and -peers
// select a part of it, and a pattern that matches nothing lists the cases:
//
//	bench/compare/run -test.run TestIngress -peers minato,nginx -cases 'routes=1,clients=32,bytes=1024,protocol=http1$'
//
// TestGateway has the same two flags. Only it and the tests of BGP use a real API server (bench/compare/api).
//
// Processor time is what counts, of the program and of those that it starts: it grows little with what else the machine
// does. No figure makes a test fail, and the package does not measure the real API server.
package compare
