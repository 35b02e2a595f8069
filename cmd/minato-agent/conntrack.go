package main

import (
	"flag"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/kubeproxy"
)

// addConntrackFlags defines the conntrack flags, which have the same names as in kube-proxy.
func addConntrackFlags(fs *flag.FlagSet, limits *conntrack.Limits) {
	const zeroHint = "; 0 leaves the kernel's setting"
	fs.Func("conntrack-max-per-core", "maximum `number` of conntrack entries per CPU"+zeroHint+"; default: 32768",
		optionalSetter(&limits.MaxPerCore, kubeproxy.ParseCount))
	fs.Func("conntrack-min", "minimum `number` of conntrack entries, regardless of the CPU count; default: 131072",
		optionalSetter(&limits.MinEntries, kubeproxy.ParseCount))
	fs.Func("conntrack-tcp-timeout-established", "conntrack `timeout` for idle TCP connections"+zeroHint+"; default: "+
		"24h", optionalSetter(&limits.EstablishedTimeout, kubeproxy.ParseTimeout))
	fs.Func("conntrack-tcp-timeout-close-wait",
		"conntrack `timeout` for TCP connections in CLOSE_WAIT"+zeroHint+"; default: "+
			"1h", optionalSetter(&limits.CloseWaitTimeout, kubeproxy.ParseTimeout))
	fs.Func("conntrack-udp-timeout", "conntrack `timeout` for unanswered UDP flows"+zeroHint,
		optionalSetter(&limits.UDPTimeout, kubeproxy.ParseTimeout))
	fs.Func("conntrack-udp-timeout-stream", "conntrack `timeout` for idle UDP streams"+zeroHint,
		optionalSetter(&limits.UDPStreamTimeout, kubeproxy.ParseTimeout))
	fs.Var(optionalBool{&limits.BeLiberal}, "conntrack-tcp-be-liberal",
		"accept TCP packets outside of the window, and do not drop those that conntrack finds invalid")
}

// optionalSetter returns a flag setter that parses its argument into *into. An empty argument sets *into to nil.
func optionalSetter[T any](into **T, parse func(string) (*T, error)) func(string) error {
	return func(s string) (err error) {
		*into = nil
		if s != "" {
			*into, err = parse(s)
		}
		return err
	}
}
