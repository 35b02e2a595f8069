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

// sysctl is a kernel parameter under /proc/sys with its wanted value. It applies to the network namespace of the thread
// that opens the file.
type sysctl struct {
	name     string // such as "net/ipv4/ip_forward"; not dotted, because interface names may contain dots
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

// setSysctls sets sysctls in a namespace. If an optional sysctl is missing or read-only, it logs that once and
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
		_, err := os.Stat(s.path()) // checking the current namespace is enough: a module adds its sysctls to all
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
		{"net/ipv4/conf/all/rp_filter", "0", true}, // the effective rp_filter is the maximum of "all" and the interface's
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

// ipv6LinkSysctls returns sysctls that enable IPv6 on the given interfaces, but disable autoconfiguration, because
// minato assigns all addresses and routes.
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

// lanSysctls keep bridged frames from passing through iptables, and disable IPv6 on the bridge itself. They are
// reapplied periodically, because Docker may load br_netfilter later.
var lanSysctls = []sysctl{
	{"net/ipv6/conf/all/disable_ipv6", "1", false},
	{"net/ipv6/conf/default/disable_ipv6", "1", false},
	{"net/bridge/bridge-nf-call-iptables", "0", false},
	{"net/bridge/bridge-nf-call-ip6tables", "0", false},
	{"net/bridge/bridge-nf-call-arptables", "0", false},
}

// podLinkSysctls returns the sysctls for the node's end of a pod's veth. They enable proxy ARP for the pod's gateway,
// and drop spoofed source addresses with rp_filter. Even if systemd sets rp_filter to loose, it acts as strict on an
// interface without an IPv4 address.
func podLinkSysctls(link string) []sysctl {
	return []sysctl{
		{"net/ipv4/conf/" + link + "/proxy_arp", "1", true},
		{"net/ipv4/neigh/" + link + "/proxy_delay", "0", false},
		{"net/ipv4/conf/" + link + "/rp_filter", "1", true},
		{"net/ipv4/conf/" + link + "/send_redirects", "0", false},
	}
}
