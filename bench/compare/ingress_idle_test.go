//go:build linux

package compare

import (
	"flag"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/test/kit/netnstest"
)

var (
	idleCounts = flag.String("idle-connections", "1000,10000", "numbers of idle connections in TestIngress")
	idleWait   = flag.Duration("idle-wait", 11*time.Second,
		"how long a proxy is idle before its memory is read; an Ingress pod returns free memory after 5 to 10 s")
)

// minato accepts one connection for every four files that it may open, and half of those from one address.
const (
	filesPerConnection = 4
	clientAddresses    = 4
)

// idleCase is a number of connections that have each made one request.
type idleCase struct {
	connections int
	protocol    protocol
}

func (c idleCase) String() string {
	return fmt.Sprintf("idle,connections=%d,protocol=%s", c.connections, c.protocol.name)
}

func idleCases(t *testing.T) (all []idleCase) {
	for text := range strings.SplitSeq(*idleCounts, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			t.Fatalf("-idle-connections has %q, which is not a positive number", text)
		}
		all = append(all, idleCase{n, http1}, idleCase{n, http1TLS}, idleCase{n, http2TLS})
	}
	return all
}

// compareIdle prints the growth of anonymous memory; the kernel's memory for the sockets is not part of it. Every case
// has fresh processes. They start together, so that one wait lets all of them free the garbage of their start.
func compareIdle(t *testing.T, proxies []httpProxy, cases []idleCase) {
	var sites []*site
	for range cases {
		sites = append(sites, newSite(t, proxies, 1))
	}
	time.Sleep(*idleWait)
	printHeader("idle connections", "protocol", "proxy", "MB before", "MB with them", "KB for each")
	for i, c := range cases {
		from := sites[i].addClientAddresses(t)
		for _, p := range sites[i].proxies {
			sites[i].printIdle(t, p, c, from)
			p.stop()
		}
	}
}

func (s *site) printIdle(t *testing.T, p runningProxy, c idleCase, from []netip.Addr) {
	before := p.proportionalKB(t, "Pss_Anon")
	var conns []clientConn
	note := ""
	for i := range c.connections {
		conn, _, err := s.open(p, c.protocol, from[i%len(from)], s.host, strconv.Itoa(smallPage))
		if err != nil {
			files := fileLimit(t).Cur
			if uint64(i+clientAddresses) < files/filesPerConnection {
				t.Fatalf("%s, %s: open connection %d: %v", c, p.name, i+1, err)
			}
			note = fmt.Sprintf("; accepts no more of the %d with ulimit -n %d", c.connections, files)
			break
		}
		defer conn.tcp.Close()
		conns = append(conns, conn)
	}
	time.Sleep(*idleWait)
	after := p.proportionalKB(t, "Pss_Anon")
	for i, conn := range conns {
		if !conn.established(t) {
			t.Fatalf("%s: %s closed connection %d before the measurement", c, p.name, i+1)
		}
	}
	fmt.Printf("| %d | %s | %s | %.1f | %.1f | %.1f | load %s%s |\n", len(conns), c.protocol.title, p.name,
		before/1024, after/1024, (after-before)/float64(len(conns)), load(), note)
}

func (s *site) addClientAddresses(t *testing.T) (all []netip.Addr) {
	for addr := clientAddr.Next(); len(all) < clientAddresses; addr = addr.Next() {
		netnstest.Run(t, s.client, "ip", "address", "add", addr.String()+"/32", "dev", "eth0")
		netnstest.Run(t, s.node, "ip", "route", "add", addr.String(), "dev", "client")
		all = append(all, addr)
	}
	return all
}

func (c clientConn) established(t *testing.T) (yes bool) {
	raw, err := c.tcp.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			yes = err == nil && info.State == unix.BPF_TCP_ESTABLISHED
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return yes
}

func fileLimit(t *testing.T) (files unix.Rlimit) {
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	return files
}

// raiseFileLimit lets all proxies open as many files as the hard limit allows. Go programs do that by themselves.
func raiseFileLimit(t *testing.T) {
	files := fileLimit(t)
	files.Cur = files.Max
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
}
