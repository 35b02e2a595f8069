//go:build linux

package router

import (
	"bufio"
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const birdBase = `log stderr all;
router id 192.0.2.254;
protocol device { scan time 1; }
protocol direct { ipv4; ipv6; }
protocol kernel { merge paths; ipv4 { export where source = RTS_BGP; }; }
protocol kernel { merge paths; ipv6 { export where source = RTS_BGP; }; }
filter nodes {
	if (65535, 0) ~ bgp_community then { bgp_local_pref = 0; print "graceful shutdown of ", net; }
	accept;
}
`

const birdBFD = `protocol bfd {
	interface "*" { interval 100 ms; multiplier 3; };
	multihop { interval 100 ms; multiplier 3; };
}
`

func (r *Router) startBIRD() {
	r.t.Helper()
	var b strings.Builder
	b.WriteString(birdBase + birdBFD + "protocol static { ipv4;\n")
	for i := range r.cfg.Routes {
		fmt.Fprintf(&b, "route %s/32 blackhole;\n", netip.AddrFrom4([4]byte{100, 64 + byte(i>>16), byte(i >> 8), byte(i)}))
	}
	b.WriteString("}\n")
	for i, n := range r.cfg.Neighbors {
		const channel = "{ import filter nodes; export where source = RTS_STATIC; extended next hop %s; };\n"
		fmt.Fprintf(&b, "protocol bgp node%d {\npassive; error wait time 1, 2;\nlocal port %d as %d; neighbor %s as %d;\n"+
			"ipv4 "+channel+"ipv6 "+channel, i+1, r.cfg.Port, r.cfg.ASN, n.Addr, n.ASN,
			map[bool]string{true: "on", false: "off"}[n.IPv6Hops], "off")
		if n.MultiHop {
			b.WriteString("multihop;\n")
		} else {
			b.WriteString("direct;\n")
		}
		if n.Password != "" {
			fmt.Fprintf(&b, "password %q;\n", n.Password)
		}
		if n.BFD {
			b.WriteString("bfd on;\n")
		}
		for _, line := range n.Lines {
			b.WriteString(line + ";\n")
		}
		b.WriteString("}\n")
	}
	r.daemon(func() error { _, err := r.askBIRD("show status"); return err },
		"/usr/sbin/bird", "-f", "-c", r.write("bird.conf", cmp.Or(r.cfg.Text, b.String())), "-s", r.file("bird.sock"))
}

// askBIRD speaks birdc's protocol: each reply ends with a line that has a code and a space.
func (r *Router) askBIRD(command string) (string, error) {
	conn, err := net.Dial("unix", r.file("bird.sock"))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	lines := bufio.NewScanner(conn)
	lines.Scan() // the greeting
	fmt.Fprintln(conn, command)
	var out strings.Builder
	for lines.Scan() {
		line := lines.Text()
		if strings.HasPrefix(line, " ") || len(line) < 5 {
			out.WriteString(strings.TrimPrefix(line, " ") + "\n")
			continue
		}
		out.WriteString(line[5:] + "\n")
		switch {
		case line[0] >= '8':
			return "", fmt.Errorf("%s: %s", command, line[5:])
		case line[4] == ' ':
			return out.String(), nil
		}
	}
	return "", fmt.Errorf("%s: the answer is incomplete: %v", command, lines.Err())
}

var birdRoute = regexp.MustCompile(`^(\S*)\s+(unicast|unreachable) \[`)

func (r *Router) birdRoutes() (all []Route, err error) {
	text, err := r.askBIRD("show route all where source = RTS_BGP")
	communities := strings.NewReplacer(", ", ":", ",", ":", "(", "", ")", "")
	prefix := ""
	for line := range strings.Lines(text) {
		if m := birdRoute.FindStringSubmatch(line); m != nil {
			if m[1] != "" {
				prefix = m[1]
			}
			all = append(all, Route{Prefix: prefix})
		}
		key, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		if len(all) == 0 {
			continue
		}
		switch route := &all[len(all)-1]; key {
		case "BGP.origin":
			route.Origin = value
		case "BGP.as_path":
			route.Path = value
		case "BGP.next_hop":
			route.NextHop, _, _ = strings.Cut(value, " ")
		case "BGP.local_pref":
			route.LocalPref, _ = strconv.Atoi(value)
		case "BGP.community":
			route.Communities = communities.Replace(value)
		case "BGP.large_community":
			route.LargeCommunities = communities.Replace(value)
		}
	}
	return all, err
}
