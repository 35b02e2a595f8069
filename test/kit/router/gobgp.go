//go:build linux

package router

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
)

func (r *Router) startGoBGP() {
	r.t.Helper()
	var b strings.Builder
	fmt.Fprintf(&b, "global: {config: {as: %d, router-id: 192.0.2.254}}\nneighbors:\n", r.cfg.ASN)
	for _, n := range r.cfg.Neighbors {
		fmt.Fprintf(&b, "- config: {neighbor-address: %q, peer-as: %d}\n  transport: {config: {passive-mode: true}}\n"+
			"  afi-safis: [{config: {afi-safi-name: ipv4-unicast}}, {config: {afi-safi-name: ipv6-unicast}}]\n", n.Addr, n.ASN)
	}
	r.daemon(func() error { _, err := r.goBGPRoutes(); return err }, "/usr/bin/gobgpd", "--config-type=yaml",
		"--config-file="+r.write("gobgpd.yaml", b.String()), "--api-hosts=unix://"+r.file("api.sock"), "--pprof-disable")
}

func (r *Router) goBGPRoutes() (all []Route, err error) {
	for _, family := range []string{"ipv4", "ipv6"} {
		var table map[string][]struct {
			Attrs []struct {
				NextHop string
				Paths   []struct{ ASNs []uint32 } `json:"as_paths"`
			}
		}
		out, err := exec.Command("gobgp", "--target=unix://"+r.file("api.sock"), "--json", "global", "rib", "-a", family).
			Output()
		if err = cmp.Or(err, json.Unmarshal(out, &table)); err != nil {
			return nil, err
		}
		for prefix, paths := range table {
			for _, p := range paths {
				route := Route{Prefix: prefix, Origin: "IGP", LocalPref: 100} // these two are not read
				for _, a := range p.Attrs {
					if route.NextHop = cmp.Or(route.NextHop, a.NextHop); len(a.Paths) > 0 {
						route.Path = strings.Trim(fmt.Sprint(a.Paths[0].ASNs), "[]")
					}
				}
				all = append(all, route)
			}
		}
	}
	return all, nil
}
