//go:build linux

package compare

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/test/kit/netnstest"
)

// peer is a program that is compared.
type peer struct {
	name    string
	proxy   bool                                  // it forwards connections to Services
	dnsPort uint16                                // of its DNS server at the node's address; 0: it has none
	args    func(kubeconfig, dir string) []string // program first
}

// program is the path of one of the programs that `run` builds.
func program(name string) string { return filepath.Join(*programs, name) }

func minato(components string, dnsPort uint16) peer {
	return peer{"minato", strings.Contains(components, "proxy"), dnsPort, func(kubeconfig, dir string) []string {
		return []string{program("minato-agent"), "--kubeconfig", kubeconfig, "--node-name", nodeName,
			"--service-cidr", serviceRange, "--components", components, "--state-dir", dir}
	}}
}

func otherBuilds() []string {
	return strings.FieldsFunc(*otherAgents, func(r rune) bool { return r == ',' })
}

// builtAs returns minato with another file as its program.
func (p peer) builtAs(file string) peer {
	args := p.args
	p.name += " " + filepath.Base(file)
	p.args = func(kubeconfig, dir string) []string { return append([]string{file}, args(kubeconfig, dir)[1:]...) }
	return p
}

// otherAgent is another build of minato-agent, which does the same work as minato("proxy", 0). A build without the flag
// --components has only that component.
func otherAgent(file string) peer {
	help, _ := exec.Command(file, "--help").CombinedOutput() // a build that cannot run fails when it is started
	p := minato("proxy", 0).builtAs(file)
	if !bytes.Contains(help, []byte("-components")) {
		p.args = func(kubeconfig, _ string) []string {
			return []string{file, "--kubeconfig", kubeconfig, "--node-name", nodeName, "--service-cidr", serviceRange}
		}
	}
	return p
}

func kubeProxy(mode string) peer {
	return peer{"kube-proxy " + mode, true, 0, func(kubeconfig, dir string) []string {
		return []string{program("kube-proxy"), "-v=0", "--config", write(dir, "config.yaml", fmt.Sprintf(
			`apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: %s
hostnameOverride: %s
clusterCIDR: %s
clientConnection: {kubeconfig: %s}
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
`, mode, nodeName, podRange, kubeconfig))}
	}}
}

func coreDNS(name string, port uint16, cache string) peer {
	return peer{name, false, port, func(kubeconfig, dir string) []string {
		return []string{program("coredns"), "-conf", write(dir, "Corefile", corefile(port, "kubeconfig "+kubeconfig, cache))}
	}}
}

// corefile is that of kubeadm, without health checks and metrics. minato gets the same one by the API.
func corefile(port uint16, api, cache string) string {
	return fmt.Sprintf(`.:%d {
	bind %s
	errors
	kubernetes cluster.local in-addr.arpa ip6.arpa {
		%s
		pods insecure
		fallthrough in-addr.arpa ip6.arpa
		ttl 30
	}
	forward . %s
	%s
	loadbalance
}
`, port, nodeAddr, api, upstream, cache)
}

// proxies are the programs that forward connections.
func proxies() []peer {
	all := []peer{minato("proxy", 0)}
	for _, file := range otherBuilds() {
		all = append(all, otherAgent(file))
	}
	return append(all, kubeProxy("nftables"), kubeProxy("iptables"))
}

// dnsServers are the programs that answer questions about names, and follow the API.
func dnsServers() []peer {
	return []peer{minato("dns", 10053), coreDNS("CoreDNS, cached", 53, "cache 30"), coreDNS("CoreDNS", 54, "")}
}

// floor is no DNS server, but the least that can follow the API and answer.
func floor() peer {
	return peer{"the least possible", false, 55, func(kubeconfig, _ string) []string {
		return []string{program("floor"), "-kubeconfig", kubeconfig, "-at", net.JoinHostPort(nodeAddr, "55")}
	}}
}

// nsd has the names in a file. It is authoritative only, so it forwards nothing.
func nsd() peer {
	return peer{"NSD", false, 56, func(_, dir string) []string {
		var zone strings.Builder
		zone.WriteString("$ORIGIN cluster.local.\n$TTL 5\n@ SOA ns.dns hostmaster 1 7200 1800 86400 5\n@ NS ns.dns\nns.dns A " +
			nodeAddr + "\n")
		for i := range dnsSize.services {
			fmt.Fprintf(&zone, "%s. A %s\n", domainName(i), serviceAddr(i))
		}
		write(dir, "zone", zone.String())
		return []string{"nsd", "-d", "-c", write(dir, "nsd.conf", fmt.Sprintf(`server:
  server-count: 1
  ip-address: %s@56
  username: ""
  chroot: ""
  zonesdir: %q
  database: ""
  pidfile: ""
  xfrdfile: ""
  zonelistfile: ""
  logfile: %q
  rrl-ratelimit: 0
remote-control:
  control-enable: no
zone:
  name: cluster.local
  zonefile: zone
`, nodeAddr, dir, filepath.Join(dir, "log")))}
	}}
}

// onOneProcessor leaves the other processors to the clients.
func (p peer) onOneProcessor() peer {
	args := p.args
	p.args = func(kubeconfig, dir string) []string {
		return append([]string{"env", "GOMAXPROCS=1", "taskset", "-c", "1"}, args(kubeconfig, dir)...)
	}
	return p
}

// write writes a configuration file and returns its path.
func write(dir, name, content string) string {
	file := filepath.Join(dir, name)
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		panic(err)
	}
	return file
}

// running is a peer at work in the node's namespace, in a memory cgroup of its own.
type running struct {
	pid     int
	started time.Time
	cgroup  string
	log     string // the file with its output
	stop    func()
}

// start runs a peer against an API with the objects given.
func (w *world) start(t *testing.T, p peer, api http.Handler) *running {
	dir := t.TempDir()
	l, err := w.node.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(api)
	server.Listener.Close()
	server.Listener, server.EnableHTTP2 = l, true // as a real API server
	server.StartTLS()
	kubeconfig := filepath.Join(dir, "kubeconfig")
	content := fmt.Sprintf(
		"apiVersion: v1\nkind: Config\nclusters: [{name: c, cluster: {server: \"https://%s\", insecure-skip-tls-verify: true}}]\n"+
			"users: [{name: u}]\ncontexts: [{name: c, context: {cluster: c, user: u}}]\ncurrent-context: c\n", l.Addr())
	if err := os.WriteFile(kubeconfig, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	r := &running{cgroup: memoryCgroup(t), log: filepath.Join(dir, "log")}
	log, err := os.Create(r.log)
	if err != nil {
		t.Fatal(err)
	}
	argv := p.args(kubeconfig, dir)
	preload(t, argv[0])
	// The shell enters the cgroup and becomes the peer.
	cmd := exec.Command("sh", append([]string{"-c", `echo $$ > "$0"/cgroup.procs; exec "$@"`, r.cgroup}, argv...)...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	r.started = time.Now()
	if err := netnstest.Start(w.node, cmd); err != nil {
		t.Fatal(err)
	}
	r.pid = cmd.Process.Pid
	r.stop = sync.OnceFunc(func() {
		_ = unix.Kill(-r.pid, unix.SIGKILL) // with what it has started
		_ = cmd.Wait()
		server.CloseClientConnections()
		server.Close()
		log.Close()
		netnstest.Run(t, w.node, "nft", "flush", "ruleset")
	})
	t.Cleanup(r.stop)
	return r
}

// exited reports whether the peer's first process has ended. It stays a zombie until stop waits for it.
func (r *running) exited() bool {
	stat := r.processes()[strconv.Itoa(r.pid)]
	return stat == nil || stat[0] == "Z"
}

// output is the end of what the peer has printed.
func (r *running) output() string {
	b, _ := os.ReadFile(r.log) // it only adds to another error
	return string(b[max(0, len(b)-2000):])
}

// preload reads a program into the page cache. Otherwise the peer would wait for the disk, and its cgroup would be
// charged for these pages.
func preload(t *testing.T, name string) {
	file, err := exec.LookPath(name)
	if err == nil {
		_, err = os.ReadFile(file)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// memoryCgroup makes a cgroup whose kernel memory is counted, where the machine has such.
func memoryCgroup(t *testing.T) string {
	root := "/sys/fs/cgroup/memory"
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		root = "/sys/fs/cgroup"
	}
	at := filepath.Join(root, netnstest.UniqueName("bench"))
	if err := os.Mkdir(at, 0o755); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for range 100 { // until its last process is gone
			if os.Remove(at) == nil {
				return
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	return at
}

// processes are the peer and all that it has started: the fields of their stat files by their ids.
func (r *running) processes() map[string][]string {
	all := map[string][]string{}
	files, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		panic(err) // the pattern is good
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			continue // it has ended meanwhile, and whoever waits for it has its time
		}
		f := strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+2:])) // from the third field on
		if f[2] == strconv.Itoa(r.pid) {                                         // the process group
			all[filepath.Base(filepath.Dir(file))] = f
		}
	}
	return all
}

// cpu is the processor time of all processes, whether they have ended or not.
func (r *running) cpu() time.Duration {
	var ticks int64
	for _, f := range r.processes() {
		for _, v := range f[11:15] { // utime stime, and those of children that were waited for
			n, _ := strconv.ParseInt(v, 10, 64)
			ticks += n
		}
	}
	return time.Duration(ticks) * time.Second / 100
}

// rss is the resident memory of all processes, in MB.
func (r *running) rss() (mb float64) {
	for _, f := range r.processes() {
		pages, _ := strconv.ParseFloat(f[21], 64)
		mb += pages * float64(os.Getpagesize()) / (1 << 20)
	}
	return mb
}

// peak is the most memory that the peer's cgroup has ever had, in MB. A memory limit acts on this sum of all processes
// and of what the kernel has allocated for them. The program's file does not count; see preload.
func (r *running) peak(t *testing.T) float64 {
	for _, name := range []string{"memory.peak", "memory.max_usage_in_bytes"} { // cgroup v2, v1
		if mb, ok := r.megabytes(name); ok {
			return mb
		}
	}
	t.Fatalf("cgroup %s does not report its peak memory; cgroup v2 needs Linux 5.19 for this", r.cgroup)
	return 0
}

// megabytes reads a file of the cgroup that has a number of bytes.
func (r *running) megabytes(name string) (mb float64, ok bool) {
	b, err := os.ReadFile(filepath.Join(r.cgroup, name))
	if err != nil {
		return 0, false
	}
	v, err := strconv.ParseFloat(strings.TrimSpace(string(b)), 64)
	return v / (1 << 20), err == nil
}

// kernelMemory is what the kernel has allocated for the peer, in MB.
func (r *running) kernelMemory() float64 {
	if mb, ok := r.megabytes("memory.kmem.usage_in_bytes"); ok {
		return mb
	}
	b, _ := os.ReadFile(filepath.Join(r.cgroup, "memory.stat"))
	for line := range strings.Lines(string(b)) {
		var v float64
		if _, err := fmt.Sscanf(line, "kernel %f", &v); err == nil {
			return v / (1 << 20)
		}
	}
	return 0
}

// synced waits for the Service that is programmed last, and says how long that took.
func (w *world) synced(r *running, s size, limit time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	at, err := w.reached(ctx, netip.AddrPortFrom(serviceAddr(s.last()), 80))
	return at.Sub(r.started), err
}
