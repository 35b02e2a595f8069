package main

import (
	"flag"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/kubeproxy"
)

// conntrackFlags defines kube-proxy's flags for conntrack.
func conntrackFlags(fs *flag.FlagSet, l *conntrack.Limits) {
	const asIs = "; 0 leaves the kernel's setting"
	fs.Func("conntrack-max-per-core", "maximum `number` of conntrack entries per CPU"+asIs+"; default: 32768",
		optional(&l.MaxPerCore, kubeproxy.ParseCount))
	fs.Func("conntrack-min", "minimum `number` of conntrack entries, regardless of the CPU count; default: 131072",
		optional(&l.Min, kubeproxy.ParseCount))
	fs.Func("conntrack-tcp-timeout-established", "conntrack `timeout` for idle TCP connections"+asIs+"; default: "+
		"24h", optional(&l.EstablishedTimeout, kubeproxy.ParseTimeout))
	fs.Func("conntrack-tcp-timeout-close-wait", "conntrack `timeout` for TCP connections in CLOSE_WAIT"+asIs+"; default: "+
		"1h", optional(&l.CloseWaitTimeout, kubeproxy.ParseTimeout))
	fs.Func("conntrack-udp-timeout", "conntrack `timeout` for unanswered UDP flows"+asIs,
		optional(&l.UDPTimeout, kubeproxy.ParseTimeout))
	fs.Func("conntrack-udp-timeout-stream", "conntrack `timeout` for idle UDP streams"+asIs,
		optional(&l.UDPStreamTimeout, kubeproxy.ParseTimeout))
	fs.Var(optionalBool{&l.BeLiberal}, "conntrack-tcp-be-liberal",
		"accept TCP packets outside of the window, and do not drop those that conntrack finds invalid")
}

// optional reads a flag whose value stays nil if it is empty.
func optional[T any](into **T, parse func(string) (*T, error)) func(string) error {
	return func(s string) (err error) {
		*into = nil
		if s != "" {
			*into, err = parse(s)
		}
		return err
	}
}
