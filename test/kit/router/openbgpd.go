//go:build linux

package router

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

func (r *Router) startOpenBGPD() {
	r.t.Helper()
	if err := os.MkdirAll("/run/openbgpd", 0o755); err != nil { // the home of its user, which systemd would make
		r.t.Fatal(err)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "AS %d\nrouter-id 192.0.2.254\nsocket %q\nfib-update no\n", r.cfg.ASN, r.file("bgpd.sock"))
	for _, n := range r.cfg.Neighbors {
		fmt.Fprintf(&b, "neighbor %s {\nremote-as %d\npassive\nannounce IPv4 unicast\nannounce IPv6 unicast\n}\n",
			n.Addr, n.ASN)
	}
	b.WriteString("allow from any\n")
	r.daemon(func() error { _, err := r.openBGPDRoutes(); return err },
		"/usr/sbin/bgpd", "-d", "-f", r.write("bgpd.conf", b.String()))
}

func (r *Router) openBGPDRoutes() (all []Route, err error) {
	var table struct {
		RIB []struct {
			Prefix, ASPath, Origin string
			NextHop                string `json:"exit_nexthop"`
			LocalPref              int
		}
	}
	out, err := exec.Command("/usr/sbin/bgpctl", "-s", r.file("bgpd.sock"), "-j", "show", "rib").Output()
	if err == nil {
		err = json.Unmarshal(out, &table)
	}
	for _, p := range table.RIB {
		all = append(all, Route{Prefix: p.Prefix, NextHop: p.NextHop, Origin: p.Origin, Path: p.ASPath,
			LocalPref: p.LocalPref})
	}
	return all, err
}
