//go:build linux

package instance

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/procfs"

	"minato/internal/run/instance"
	"minato/internal/sys/netns"
	"minato/test/kit/agenttest"
	"minato/test/kit/netnstest"
	"minato/test/kit/world"
)

// program is a process whose growth BenchmarkChurn follows.
type program struct {
	name   string
	pid    int
	ns     netns.NS // has its tables
	addr   string   // of its pod
	socket []string // curl's arguments for its control socket
	store  string   // the folder of its database or its state
}

// podClass is the class of the Ingress pod. The instance serves the default one.
const podClass = "pods"

func instanceProgram(b *testing.B, w *world.World) program {
	inst, err := instance.New(w.Name, w.StateDir)
	if err != nil {
		b.Fatal(err)
	}
	return program{name: "up", pid: w.Signal(b, 0), ns: w.NodeNetns("node1"),
		socket: []string{"--unix-socket", inst.ControlSocket()}, store: filepath.Join(w.StateDir, "etcd")}
}

// startWorkloads runs the workloads of minato-agent against the instance's API, each in the network of an idle pod.
func startWorkloads(b *testing.B, w *world.World) (agent, dns, ingress program) {
	file := agenttest.Binary(b)
	container, _ := os.Readlink("/proc/self/ns/pid")
	start := func(name string, flags ...string) program {
		w.Kubectl(b, "run", name, "--image=busybox", "--image-pull-policy=Never", "--", "sleep", "inf")
		w.Kubectl(b, "wait", "--for=condition=Ready", "pod/"+name)
		p := program{name: name, ns: w.PodNetns(b, "default", name), store: b.TempDir(),
			addr:   w.Kubectl(b, "get", "pod", name, "-o=jsonpath={.status.podIP}"),
			socket: []string{"--abstract-unix-socket", "minato-control/" + container}}
		cmd := exec.Command(file, append(flags, "--workload", name, "--kubeconfig", w.Kubeconfig(), "--state-dir", p.store,
			"--api-server", world.At(world.Default().Host, 6443))...)
		var log strings.Builder
		cmd.Stderr = &log
		if err := netnstest.Start(p.ns, cmd); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() {
			cmd.Process.Kill()
			if cmd.Wait(); b.Failed() {
				fmt.Printf("%s:\n%s", name, &log)
			}
		})
		p.pid = cmd.Process.Pid
		return p
	}
	apply(b, w, "---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: "+podClass+"}, spec: {controller: "+
		"example.com/pods}}")
	return start("agent", "--components=proxy", "--node-name=node1"), start("dns"),
		start("ingress", "--ingress-class", podClass, "--take-over-class", podClass)
}

func (p program) status(b *testing.B) (status procfs.ProcStatus, files int) {
	process, err := procfs.NewProc(p.pid)
	if err == nil {
		status, err = process.NewStatus()
	}
	if err == nil {
		files, err = process.FileDescriptorsLen()
	}
	if err != nil {
		b.Fatal(err)
	}
	return status, files
}

func (p program) anonymousMB(b *testing.B) float64 {
	status, _ := p.status(b)
	return float64(status.RssAnon) / (1 << 20)
}

// printState prints a row with all that could grow, and saves the profiles.
func (p program) printState(b *testing.B, when string, anonymous float64) {
	profile := func(name string) string {
		return netnstest.Run(b, p.ns, append([]string{"curl", "-fsS", "http://minato/profile/" + name}, p.socket...)...)
	}
	goroutines, memory := profile("goroutine?debug=1"), profile("heap?debug=1")
	rules := netnstest.Run(b, p.ns, "nft", "list", "ruleset")
	if *churnProfiles != "" {
		for name, content := range map[string]string{"heap": memory, "nft": rules, "goroutines": goroutines} {
			if err := os.WriteFile(filepath.Join(*churnProfiles, p.name+"-"+when+"."+name), []byte(content), 0o644); err != nil {
				b.Fatal(err)
			}
		}
	}
	heap, _ := strconv.ParseFloat(regexp.MustCompile(`HeapAlloc = (\d+)`).FindStringSubmatch(memory)[1], 64)
	var stored int64
	filepath.Walk(p.store, func(_ string, file fs.FileInfo, err error) error {
		if err == nil {
			stored += file.Size()
		}
		return nil // files come and go
	})
	status, files := p.status(b)
	fmt.Printf("| %s | %s | %.1f MB anonymous | peak %d MB resident | heap %.1f MB | %s goroutines | %d files | "+
		"%d MB stored | %d words of nftables | %s connections |\n", p.name, when, anonymous, status.VmHWM>>20, heap/(1<<20),
		strings.Fields(goroutines)[3], files, stored>>20, len(strings.Fields(rules)),
		strings.TrimSpace(netnstest.Run(b, p.ns, "sysctl", "-n", "net.netfilter.nf_conntrack_count")))
}
