//go:build linux

package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/cluster/nodes"
	"minato/internal/text/checklist"
	"minato/test/kit/testenv"
)

// fake is a machine whose properties are all set by the test.
type fake struct {
	files     map[string]string
	programs  map[string]string // their output for --version
	features  []Feature
	links     []Feature
	firewall  nodes.PreflightResult
	lookErr   error
	listen    map[string]error
	free      uint64
	readOnly  bool
	openFiles uint64
	unsynced  bool
	notRoot   bool
	foreign   bool // the files belong to another user namespace
	now       time.Time
}

// healthy is a machine without any problems.
func healthy() *fake {
	return &fake{
		files: map[string]string{
			"/proc/sys/kernel/osrelease":              "6.1.0-18-amd64\n",
			"/sys/fs/cgroup/cgroup.controllers":       "cpuset cpu io memory pids\n",
			"/proc/meminfo":                           "MemTotal: 8000000 kB\nMemAvailable: 6000000 kB\n",
			"/proc/sys/fs/inotify/max_user_instances": "128\n",
			"/proc/sys/net/ipv4/ip_forward":           "1\n",
			"/proc/self/status":                       "CapEff:\t0000000000000000\nCapBnd:\t000001ffffffffff\n",
			"/proc/mounts":                            "proc /proc proc rw 0 0\n",
		},
		programs: map[string]string{
			"containerd":              "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+b1\n",
			"runc":                    "runc version 1.1.5+ds1\ncommit: x\n",
			"containerd-shim-runc-v2": "",
		},
		features: []Feature{{Name: "maps"}, {Name: "numgen", Module: "nft_numgen", KernelOption: "NFT_NUMGEN"},
			{Name: "SCTP", Module: "sctp", KernelOption: "IP_SCTP", ImpactIfMissing: "pods cannot use it"}},
		links:     []Feature{{Name: "bridge", Module: "bridge", KernelOption: "BRIDGE"}, {Name: "veth"}},
		listen:    map[string]error{},
		free:      100 << 30,
		openFiles: 1 << 20,
		now:       time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC),
	}
}

func (f *fake) ReadFile(path string) ([]byte, error) {
	text, ok := f.files[path]
	if !ok {
		return nil, &fs.PathError{Op: "open", Path: path, Err: unix.ENOENT}
	}
	return []byte(text), nil
}

func (f *fake) LookPath(program string) (string, error) {
	if _, ok := f.programs[program]; !ok {
		return "", errors.New("not found")
	}
	return "/usr/bin/" + program, nil
}

func (f *fake) Output(_ context.Context, program string, _ ...string) (string, error) {
	return f.programs[program], nil
}
func (f *fake) ProbeServiceFeatures() []Feature                 { return f.features }
func (f *fake) ProbeNodeFeatures() []Feature                    { return f.links }
func (f *fake) InspectFirewall() (nodes.PreflightResult, error) { return f.firewall, f.lookErr }
func (f *fake) TryListen(address string) error                  { return f.listen["tcp "+address] }
func (f *fake) IsRoot() bool                                    { return !f.notRoot }
func (f *fake) IsOwnedByRoot(string) bool                       { return !f.foreign }
func (f *fake) PortOwner(uint16) string                         { return "dnsmasq (process 7)" }
func (f *fake) FreeSpace(string) (uint64, bool, error)          { return f.free, f.readOnly, nil }
func (f *fake) MaxOpenFiles() (uint64, error)                   { return f.openFiles, nil }
func (f *fake) IsClockSynchronized() (bool, error)              { return !f.unsynced, nil }
func (f *fake) Now() time.Time                                  { return f.now }

func (f *fake) rootless() *fake {
	const mapped = "0 1000 1\n1 100000 65536\n"
	f.files["/proc/self/uid_map"], f.files["/proc/self/gid_map"] = mapped, mapped
	return f
}

var want = Options{StateDir: "/var/lib/minato/minato", APIPort: 6443}

// rangeInUse is the error of package nodes for an address range that is already in use.
var rangeInUse = &nodes.RangeError{Range: netip.MustParsePrefix("10.96.0.0/12"), UsedBy: "link wg0 (10.100.0.2/24)",
	Flag: "--service-cidr"}

func TestNothingToSayOfAHealthyMachine(t *testing.T) {
	for _, f := range Run(t.Context(), healthy(), want) {
		if f.Level != OK || f.Fix != "" || f.Message == "" {
			t.Errorf("%+v", f)
		}
	}
}

func TestFindings(t *testing.T) {
	for _, test := range []struct {
		name  string
		ail   func(*fake)
		check string
		level checklist.Level
		found string
		do    string
	}{
		{"an old kernel", func(f *fake) { f.files["/proc/sys/kernel/osrelease"] = "5.10.0-9-arm64\n" }, "kernel", Fail,
			"5.10", "Linux 5.13 or newer"},
		{"a container as Docker makes it", func(f *fake) { f.files["/proc/self/status"] = "CapBnd:\t00000000a80425fb\n" },
			"privileges", Fail, "CAP_SYS_ADMIN", "--privileged"},
		{"a container with only the capabilities",
			func(f *fake) { f.files["/proc/mounts"] = "cgroup /sys/fs/cgroup cgroup2 ro,nosuid 0 0\n" },
			"privileges", Fail, "/sys/fs/cgroup is read-only", "--privileged"},
		{"systemd with cgroups version 1", func(f *fake) {
			f.files["/proc/mounts"] = "tmpfs /sys/fs/cgroup tmpfs ro 0 0\ncgroup /sys/fs/cgroup/memory cgroup rw,memory 0 0\n"
		}, "privileges", OK, "root may", ""},
		{"a user without privileges", func(f *fake) { f.notRoot = true }, "privileges", Warn, "you are not root",
			"sudo minato doctor"},
		{"a user in a container where even root has no privileges", func(f *fake) {
			f.notRoot = true
			f.files["/proc/self/status"] = "CapBnd:\t00000000a80425fb\n"
		}, "privileges", Fail, "even root", "--privileged"},
		{"a kernel without numgen", func(f *fake) { f.features[1].Err = unix.ENOENT }, "nf_tables", Fail,
			"numgen: no such file", "CONFIG_NFT_NUMGEN"},
		{"a kernel that was built without it", func(f *fake) {
			f.features[1].Err, f.files["/boot/config-6.1.0-18-amd64"] = unix.ENOENT, "#\n# CONFIG_NFT_NUMGEN is not set\n"
		}, "nf_tables", Fail, "numgen", "built without CONFIG_NFT_NUMGEN"},
		{"a module that is not loaded", func(f *fake) {
			f.features[1].Err, f.files["/boot/config-6.1.0-18-amd64"] = unix.ENOENT, "#\nCONFIG_NFT_NUMGEN=m\n"
		}, "nf_tables", Fail, "numgen", "modprobe nft_numgen"},
		{"a saved table", func(f *fake) {
			f.files["/etc/nftables.conf"] = "# table ip minato-old {\r\ntable ip minato {\r\n}\r\ntable ip6 minato-lab {\r\n}"
		}, "saved rules", Warn, "table ip minato, ip6 minato-lab;", "nft list ruleset | sed"},
		{"a kernel without SCTP", func(f *fake) { f.features[2].Err = unix.EPROTONOSUPPORT }, "nf_tables", Warn,
			"missing: SCTP", "modprobe sctp"},
		{"not root", func(f *fake) { f.features = []Feature{{Name: "network namespaces", Err: unix.EPERM}} },
			"nf_tables", Warn, "cannot be checked", "sudo minato doctor"},
		{"a kernel without bridges", func(f *fake) { f.links[0].Err = unix.EOPNOTSUPP }, "links", Fail, "bridge",
			"CONFIG_BRIDGE"},
		{"no runc", func(f *fake) { delete(f.programs, "runc") }, "containerd", Fail, "runc is not on the PATH",
			"apt-get install containerd runc"},
		{"an old containerd",
			func(f *fake) { f.programs["containerd"] = "containerd github.com/containerd/containerd v1.5.9 x\n" }, "containerd",
			Fail, "v1.5.9", "1.6 or newer"},
		{"a Raspberry Pi as it comes", func(f *fake) {
			f.files["/sys/fs/cgroup/cgroup.controllers"] = "cpuset cpu io pids\n"
			f.files["/proc/cgroups"] = "#subsys_name hierarchy num_cgroups enabled\nmemory 0 54 0\n"
		}, "cgroups", Fail, "version 2, without the memory controller", "/boot/firmware/cmdline.txt"},
		{"a memory controller that is not handed down", func(f *fake) {
			f.files["/sys/fs/cgroup/cgroup.controllers"] = "cpu pids\n"
			f.files["/proc/cgroups"] = "memory 0 54 1\n"
		}, "cgroups", Fail, "version 2, without the memory controller", "cgroup_enable=memory"},
		{"cgroups version 1", func(f *fake) {
			delete(f.files, "/sys/fs/cgroup/cgroup.controllers")
			f.files["/proc/cgroups"] = "#subsys_name hierarchy num_cgroups enabled\nmemory 9 54 1\n"
		}, "cgroups", OK, "version 1, with", ""},
		{"rootless", func(f *fake) { f.rootless() }, "cgroups", OK, "delegated", ""},
		{"rootless without subordinate groups", func(f *fake) { f.rootless().files["/proc/self/gid_map"] = "0 1000 1\n" },
			"privileges", Fail, "IDs up to 0", "--add-subgids"},
		{"rootless after su", func(f *fake) { f.rootless().foreign = true }, "cgroups", Fail, "no cgroup of its own",
			"enable-linger"},
		{"rootless before systemd 252",
			func(f *fake) { f.rootless().files["/sys/fs/cgroup/cgroup.controllers"] = "memory pids\n" }, "cgroups", Fail,
			"controllers for cpu", "Delegate=cpu"},
		{"rootless with cgroups version 1", func(f *fake) {
			delete(f.rootless().files, "/sys/fs/cgroup/cgroup.controllers")
			f.foreign = true
		}, "cgroups", Fail, "version 1", "unified_cgroup_hierarchy"},
		{"little memory", func(f *fake) { f.files["/proc/meminfo"] = "MemAvailable: 500000 kB\n" }, "memory", Warn, "488 MiB",
			"--nodes 1"},
		{"no memory", func(f *fake) { f.files["/proc/meminfo"] = "MemAvailable: 100000 kB\n" }, "memory", Fail, "97 MiB",
			"stop other processes"},
		{"a full disk", func(f *fake) { f.free = 1 << 20 }, "disk", Fail, "1 MiB free", "--state-dir"},
		{"a read-only disk", func(f *fake) { f.readOnly = true }, "disk", Fail, "read-only", "mount it writable"},
		{"few open files", func(f *fake) { f.openFiles = 1024 }, "limits", Warn, "1024 open files", "ulimit -Hn"},
		{"few inotify instances", func(f *fake) { f.files["/proc/sys/fs/inotify/max_user_instances"] = "64\n" }, "limits",
			Warn, "64 inotify", "max_user_instances=512"},
		{"a clock without battery", func(f *fake) { f.now = time.Date(1970, 1, 1, 0, 0, 9, 0, time.UTC) }, "clock", Warn,
			"1970-01-01", "set the clock"},
		{"a clock that nobody keeps", func(f *fake) { f.unsynced = true }, "clock", Warn, "not synchronized", "set-ntp"},
		{"forwarding that cannot be set", func(f *fake) {
			f.files["/proc/sys/net/ipv4/ip_forward"] = "0\n"
			f.files["/proc/mounts"] = "proc /proc/sys proc ro,nosuid 0 0\n"
		}, "forwarding", Warn, "cannot be set here", "outside of this container"},
		{"forwarding that can be set", func(f *fake) { f.files["/proc/sys/net/ipv4/ip_forward"] = "0\n" }, "forwarding", OK,
			"turns it on", ""},
		{"a VPN in the range of Services", func(f *fake) { f.lookErr = rangeInUse }, "ranges", Fail, "link wg0",
			"choose another range"},
		{"firewalld", func(f *fake) {
			f.firewall.Notices = []nodes.Notice{{Problem: "firewalld rejects.", Command: "firewall-cmd --zone=trusted"}}
		},
			"firewall", Warn, "firewalld rejects", "firewall-cmd"},
		{"Docker", func(f *fake) { f.firewall.OpenedFirewalls = []string{"Docker"} }, "firewall", OK,
			"Docker; minato up allows the nodes", ""},
		{"another Kubernetes", func(f *fake) { f.listen["tcp 127.0.0.1:6443"] = unix.EADDRINUSE }, "API port", Warn,
			"6443 is used by", "--api-port"},
	} {
		t.Run(test.name, func(t *testing.T) {
			machine := healthy()
			test.ail(machine)
			for _, f := range Run(t.Context(), machine, want) {
				switch {
				case f.Check != test.check && f.Level == OK || f.Check == "firewall" && test.check == "ranges":
				case f.Check != test.check:
					t.Errorf("another check: %+v", f)
				case f.Level != test.level || !strings.Contains(f.Message, test.found) || !strings.Contains(f.Fix, test.do) ||
					(f.Fix == "") != (f.Level == OK):
					t.Errorf("%+v, want %s %q => %q", f, test.level, test.found, test.do)
				case strings.Contains(f.Fix, "\n") || strings.Contains(f.Message, "\n"):
					t.Errorf("more than one line: %+v", f)
				}
			}
		})
	}
}

func TestModprobeIsAdvisedOnlyForAMissingModule(t *testing.T) {
	for _, test := range []struct {
		Feature
		modprobe bool
	}{
		{Feature{Name: "an absent module", Module: "nft_ct", KernelOption: "NFT_CT", Err: unix.ENOENT}, true},
		{Feature{Name: "a module that refuses", Module: "nft_ct", KernelOption: "NFT_CT", Err: unix.EINVAL}, false},
		{Feature{Name: "rules that are too new", Err: unix.EOPNOTSUPP}, false},
	} {
		f, err := evaluateFeatures(healthy(), []Feature{test.Feature})
		if err != nil || f.Level != Fail || strings.Contains(f.Fix, "modprobe") != test.modprobe {
			t.Errorf("%s: %+v, %v", test.Name, f, err)
		}
	}
}

func TestTheRunningInstancesOwnPortIsNoObstacle(t *testing.T) {
	machine := healthy()
	machine.listen["tcp 127.0.0.1:6443"] = unix.EADDRINUSE
	running := want
	running.InstanceRunning = true
	if worst := checklist.WorstLevel(Run(t.Context(), machine, running)); worst != OK {
		t.Error(worst)
	}
}

func TestWhatFailsIsSaidWithItsRemedy(t *testing.T) {
	machine := healthy()
	machine.readOnly = true
	err := FatalError(Run(t.Context(), machine, want))
	if err == nil || !strings.Contains(err.Error(), "is on a read-only file system; mount it writable, or choose") {
		t.Error(err)
	}
	machine.readOnly, machine.unsynced = false, true
	if err := FatalError(Run(t.Context(), machine, want)); err != nil {
		t.Errorf("a warning stops the start: %v", err)
	}
}

func TestJSON(t *testing.T) {
	var out strings.Builder
	all := Run(t.Context(), healthy(), want)
	if err := checklist.PrintJSON(&out, all); err != nil {
		t.Fatal(err)
	}
	var back []Finding
	if err := json.Unmarshal([]byte(out.String()), &back); err != nil || fmt.Sprint(back) != fmt.Sprint(all) {
		t.Errorf("%v, %v", back, err)
	}
}

// The other tests run on this machine too, so its kernel must have all features.
func TestTheRealKernel(t *testing.T) {
	testenv.RequirePrivileges(t)
	for _, f := range append(Host{}.ProbeServiceFeatures(), Host{}.ProbeNodeFeatures()...) {
		if f.Err != nil && f.Name != "SCTP" {
			t.Errorf("%s: %v", f.Name, f.Err)
		}
	}
}

func TestAMachineThatIsTheNode(t *testing.T) {
	node := want
	node.HostIsNode = true
	for port, level := range map[string]checklist.Level{"tcp :10250": Fail, "tcp :80": OK, "tcp :443": OK} {
		sys := healthy()
		sys.listen[port] = unix.EADDRINUSE
		if got := checklist.WorstLevel(Run(t.Context(), sys, node)); got != level {
			t.Errorf("%s is used: %s, want %s", port, got, level)
		}
		running := node
		running.InstanceRunning = true
		if got := checklist.WorstLevel(Run(t.Context(), sys, running)); got != OK {
			t.Errorf("%s is used while it runs: %s", port, got)
		}
	}
}

func TestASavedFirewallKeepsOnlyTheUsersRules(t *testing.T) {
	const head, tail = "table ip filter {\n\tchain FORWARD {\n", "\t\tdrop\n\t}\n"
	save := exec.Command("sh", "-c", "nft() { cat; }; "+SaveFirewallCommand)
	save.Stdin = strings.NewReader("table ip6 minato-lab {\n\tchain a {\n\t}\n}\n" + head +
		"\t\taccept comment \"minato lab\"\n\t\tjump MINATO-FORWARD\n" + tail +
		"\tchain MINATO-FORWARD {\n\t\taccept\n\t}\n}\n")
	if got, err := save.Output(); err != nil || string(got) != head+tail+"}\n" {
		t.Errorf("got %s, %v", got, err)
	}
}
