//go:build linux

package router

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

const frrBFD = `bfd
 profile fast
  receive-interval 100
  transmit-interval 100
  detect-multiplier 3
`

func (r *Router) frrConfig() string {
	var b, families strings.Builder
	fmt.Fprintf(&b, "router bgp %d\n bgp router-id 192.0.2.254\n no bgp ebgp-requires-policy\n"+
		" bgp bestpath as-path multipath-relax\n", r.cfg.ASN)
	for _, n := range r.cfg.Neighbors {
		name, lines := n.Addr, []string{fmt.Sprint("remote-as ", n.ASN)}
		if n.Interface != "" {
			name, lines[0] = n.Interface, "interface "+lines[0]
		}
		lines = append(lines, "passive")
		if n.MultiHop {
			lines = append(lines, "ebgp-multihop")
		}
		if n.Password != "" {
			lines = append(lines, "password "+n.Password)
		}
		if n.BFD {
			lines = append(lines, "bfd", "bfd profile fast")
		}
		if n.IPv6Hops {
			lines = append(lines, "capability extended-nexthop")
		}
		for _, line := range append(lines, n.Lines...) {
			fmt.Fprintf(&b, " neighbor %s %s\n", name, line)
		}
		fmt.Fprintf(&families, "  neighbor %s activate\n", name)
	}
	fmt.Fprintf(&b, " address-family ipv6 unicast\n%s exit-address-family\n", &families)
	return b.String()
}

func (r *Router) startFRR() {
	r.t.Helper()
	if err := os.Chmod(r.dir, 0o777); err != nil { // the daemons run as the user frr
		r.t.Fatal(err)
	}
	start := func(name, config string, flags ...string) {
		r.t.Helper()
		r.daemon(func() error { _, err := r.askFRR(name, "show version"); return err },
			append([]string{"/usr/lib/frr/" + name, "--config_file", r.write(name+".conf", config), "--log", "stdout",
				"--pid_file", r.file(name + ".pid"), "--socket", r.file("zebra.sock"), "--vty_socket", r.dir,
				"--vty_port", "0"}, flags...)...)
	}
	start("zebra", "ip nht resolve-via-default\n")
	bfd, bgp := frrBFD, r.frrConfig()
	if r.cfg.Text != "" { // it begins with the part for bfdd
		bfd, bgp, _ = strings.Cut(r.cfg.Text, "\nexit\n")
	}
	start("bfdd", bfd+"\n", "--bfdctl", r.file("bfdd.sock"))
	start("bgpd", bgp, "--bgp_port", strconv.Itoa(int(r.cfg.Port)))
}

// askFRR speaks vtysh's protocol: a command ends with a zero byte, and its answer with three and a status.
func (r *Router) askFRR(daemon, command string) (answer string, err error) {
	conn, err := net.Dial("unix", r.file(daemon+".vty"))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	in := bufio.NewReader(conn)
	for _, line := range []string{"enable", command} {
		fmt.Fprint(conn, line+"\x00")
		if answer, err = in.ReadString(0); err == nil {
			_, err = in.Discard(3)
		}
	}
	return strings.TrimSuffix(answer, "\x00"), err
}

func askJSON[T frrTable | frrPrefix](r *Router, command string) (v T, err error) {
	text, err := r.askFRR("bgpd", command+" json")
	if err == nil {
		err = json.Unmarshal([]byte(text), &v)
	}
	return v, err
}

type frrTable struct{ Routes map[string]json.RawMessage }

type frrPrefix struct {
	Paths []struct {
		ASPath, Community, LargeCommunity struct{ String string }
		Origin                            string
		LocPrf                            *int
		NextHops                          []struct{ IP string }
	}
}

// frrRoutes uses BIRD's words, so that tests expect the same of both.
func (r *Router) frrRoutes() (all []Route, err error) {
	numbers := strings.NewReplacer("graceful-shutdown", "65535:0", "no-export", "65535:65281", "no-advertise",
		"65535:65282", "Local", "")
	for _, family := range []string{"ipv4", "ipv6"} {
		table, err := askJSON[frrTable](r, "show bgp "+family+" unicast")
		if err != nil {
			return nil, err
		}
		for prefix := range table.Routes {
			detail, err := askJSON[frrPrefix](r, "show bgp "+family+" unicast "+prefix)
			if err != nil {
				return nil, err
			}
			for _, p := range detail.Paths {
				all = append(all, Route{Prefix: prefix, NextHop: p.NextHops[0].IP, Origin: p.Origin,
					Path: numbers.Replace(p.ASPath.String), LocalPref: *cmp.Or(p.LocPrf, new(100)),
					Communities: numbers.Replace(p.Community.String), LargeCommunities: p.LargeCommunity.String})
			}
		}
	}
	return all, nil
}
