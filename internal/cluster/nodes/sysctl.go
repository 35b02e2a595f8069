//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// sysctl is a kernel parameter below /proc/sys with its wanted value. The files there belong to the network namespace
// of the thread that opens them, so another namespace needs no mount of its own.
type sysctl struct {
	name     string // as in net/ipv4/ip_forward; slashes, because names of links may have dots
	value    string
	required bool // the network does not work without it
}

func (s sysctl) path() string { return filepath.Join("/proc/sys", s.name) }

// readSysctl reads a parameter in the namespace of the calling thread.
func readSysctl(name string) (string, error) {
	b, err := os.ReadFile(sysctl{name: name}.path())
	return strings.TrimSpace(string(b)), err
}

// set writes the value in the namespace of the calling thread, unless the sysctl has it already.
func (s sysctl) set() error {
	have, err := readSysctl(s.name)
	if err == nil && have == s.value {
		return nil
	}
	if err := os.WriteFile(s.path(), []byte(s.value), 0); err != nil {
		return fmt.Errorf("set sysctl %s to %s: %w", s.name, s.value, err)
	}
	return nil
}

// sysctlWriter sets kernel parameters. It is safe for concurrent use.
type sysctlWriter struct {
	log            *slog.Logger
	loggedFailures sync.Map // by the last element of the sysctl's name
}

func newSysctlWriter(log *slog.Logger) *sysctlWriter {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &sysctlWriter{log: log}
}

// setSysctls sets parameters in a namespace. Some parameters are missing, or read-only outside the initial namespace.
// If the network works without such a parameter, setSysctls logs it once, not again for every node and pod, and
// continues.
func (p *sysctlWriter) setSysctls(ns netns.NS, sysctls []sysctl) error {
	return ns.Do(func() error {
		for _, s := range sysctls {
			err := s.set()
			if err == nil {
				continue
			}
			if s.required || !isSysctlUnavailable(err) {
				return fmt.Errorf("in %s: %w", ns, err)
			}
			if _, logged := p.loggedFailures.LoadOrStore(path.Base(s.name), true); !logged {
				p.log.Warn("cannot set a kernel parameter", "error", err)
			}
		}
		return nil
	})
}

// disableFeatures sets sysctls that turn features off. It skips missing ones, because the kernel then lacks the
// feature.
func (p *sysctlWriter) disableFeatures(ns netns.NS, all []sysctl) error {
	return p.setSysctls(ns, slices.DeleteFunc(slices.Clone(all), func(s sysctl) bool {
		_, err := os.Stat(s.path()) // a module adds its parameters to all namespaces
		return errors.Is(err, fs.ErrNotExist)
	}))
}

func isSysctlUnavailable(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EROFS)
}

// nodeSysctls returns the parameters of a node's namespace. A new namespace inherits some of them from the host, so all
// that matter are set.
func nodeSysctls(ipv6 bool) []sysctl {
	sysctls := []sysctl{
		{"net/ipv4/ip_forward", "1", true},
		{"net/ipv4/conf/all/rp_filter", "0", true}, // the kernel uses the higher value of "all" and the link
		{"net/ipv4/conf/default/rp_filter", "0", true},
		{"net/ipv4/conf/" + nodeUplink + "/rp_filter", "2", true},   // loose: replies may take another route
		{"net/ipv4/conf/" + nodeUplink + "/arp_ignore", "1", false}, // no ARP replies for addresses on lo
		{"net/ipv4/conf/" + nodeUplink + "/arp_announce", "2", false},
		{"net/ipv4/conf/all/accept_local", "0", false},
		{"net/ipv4/conf/all/route_localnet", "0", false},
		{"net/ipv4/conf/all/accept_source_route", "0", false},
	}

	for _, scope := range []string{"all", "default", nodeUplink} {
		sysctls = append(sysctls,
			sysctl{"net/ipv4/conf/" + scope + "/send_redirects", "0", false},
			sysctl{"net/ipv4/conf/" + scope + "/accept_redirects", "0", false})
	}

	if ipv6 {
		sysctls = append(sysctls, ipv6LinkSysctls("all", "default", "lo", nodeUplink)...)
		sysctls = append(sysctls, sysctl{"net/ipv6/conf/all/forwarding", "1", true})
	}
	return sysctls
}

// ipv6LinkSysctls returns the IPv6 parameters of links; "all" and "default" stand for all and for new ones. They turn
// off autoconfiguration, because all addresses and routes are assigned.
func ipv6LinkSysctls(links ...string) (sysctls []sysctl) {
	for _, link := range links {
		sysctls = append(sysctls, sysctl{"net/ipv6/conf/" + link + "/disable_ipv6", "0", true})
		for _, name := range []string{"accept_ra", "accept_redirects", "autoconf", "accept_dad"} {
			sysctls = append(sysctls, sysctl{"net/ipv6/conf/" + link + "/" + name, "0", false})
		}
	}
	return sysctls
}

// conntrackSysctls are kube-proxy's defaults (KubeProxyConntrackConfiguration). nf_conntrack_max is left alone: it
// belongs to the whole machine.
var conntrackSysctls = []sysctl{
	{"net/netfilter/nf_conntrack_tcp_timeout_established", "86400", false},
	{"net/netfilter/nf_conntrack_tcp_timeout_close_wait", "3600", false},
}

// lanSysctls keep bridged frames away from iptables, and keep the bridge from sending IPv6 packets of its own. Run sets
// them again, because Docker may load br_netfilter later.
var lanSysctls = []sysctl{
	{"net/ipv6/conf/all/disable_ipv6", "1", false},
	{"net/ipv6/conf/default/disable_ipv6", "1", false},
	{"net/bridge/bridge-nf-call-iptables", "0", false},
	{"net/bridge/bridge-nf-call-ip6tables", "0", false},
	{"net/bridge/bridge-nf-call-arptables", "0", false},
}

// podLinkSysctls make the node's end of a pod's link answer ARP requests for the gateway at once, and drop packets
// whose source is not the pod's own address. systemd may loosen rp_filter, but it stays strict on a link without an
// IPv4 address.
func podLinkSysctls(link string) []sysctl {
	return []sysctl{
		{"net/ipv4/conf/" + link + "/proxy_arp", "1", true},
		{"net/ipv4/neigh/" + link + "/proxy_delay", "0", false},
		{"net/ipv4/conf/" + link + "/rp_filter", "1", true},
		{"net/ipv4/conf/" + link + "/send_redirects", "0", false},
	}
}
