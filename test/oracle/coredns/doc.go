// Package coredns compares minato's DNS with CoreDNS's plugin kubernetes, which runs in the same process on the same
// API objects: random worlds and questions, and the plugin's own tables of cases, read from its module.
//
// It also gives Corefiles to minato and to the whole of CoreDNS, and compares what they answer. There both
// run in a network namespace without an uplink, with mocks for the API and at the addresses of all upstreams. The flag
// -corefiles names a folder of further Corefiles.
//
// It is a module of its own, so that CoreDNS is no dependency of minato. It does not test speed.
package coredns
