// Package connections tests that healthy connections stay, and dead ones end, while a cluster changes at random.
//
// Four nodes run minato-agent in network namespaces on one LAN. The API, the pods and Kubernetes' controllers are
// imitated. Every reply names its pod. The test rolls out and scales pods, stalls agents, kills nodes, moves addresses
// and replaces agents. It flushes rules, blocks heartbeats, cuts the API, and grows the cluster past 100 Nodes. It
// compares the fate of each connection with what the manual promises.
//
//	actions_test.go   what happens to the cluster, with disturbances_test.go
//	promises_test.go  when a connection may end, and when it must
//	settle_test.go    the checks between two actions: traffic, ARP, status, flows and explain
//	services_test.go  the Services and their pods
//	traffic_test.go   the clients
//	lan_test.go       the heartbeats and announcements on the wire
//	world_test.go     the nodes, their agents and the API
//
// No limit assumes a fast machine. The test measures on the wire how long each agent was really silent, and a deadline
// is extended only if the machine has held up an agent or the test.
//
// The actions follow from a seed, which every failure prints with the command that repeats them. Agents are rolled
// back to the last release and upgraded again. With -short, they are replaced by the same binary.
package connections
