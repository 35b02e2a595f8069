//go:build linux

package release_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"minato/test/kit/guest"
)

const upAtHome = "sudo minato up --detach --host --lb-range 192.168.3.100-192.168.3.120"

// TestHome follows docs/guides/home.md, and the life of the machine after that.
func TestHome(t *testing.T) {
	onEach(t, all, []string{"nginx", "busybox"},
		step{"a unit that keeps failing", stopFailingUnit},
		step{"start", startAtHome},
		step{"down", func(t *testing.T, m machine) {
			m.create(t, "saver.yaml")
			savesData(t, m, func() { m.Run(t, "sudo minato down") })
		}},
		step{"start with the machine", func(t *testing.T, m machine) {
			m.Run(t, "sudo minato up --detach --shutdown-grace 30s")
			enableUnit(t, m)
			savesData(t, m, func() { rebootCleanly(t, m) })
			servesNginx(t, m)
		}},
		step{"stall", func(t *testing.T, m machine) { stall(t, m, servesNginx) }},
		step{"out of memory", runOutOfMemory},
		step{"stop and update", stopAndUpdate},
		step{"reboot with a pod that ignores TERM", rebootWithStubbornPod},
		step{"power cut", cutPower},
		step{"down with a process that hangs", func(t *testing.T, m machine) {
			staysDown(t, m)
			m.Run(t, "sudo systemctl start minato")
			servesNginx(t, m)
		}},
		step{"removal", remove})
}

// printed returns the lines as a script, after it has checked that docs/guides/home.md has them.
func printed(t *testing.T, lines ...string) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/guides/home.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range lines {
		if !strings.Contains(string(page), "    "+line+"\n") {
			t.Fatalf("docs/guides/home.md lacks the command %s", line)
		}
	}
	return strings.Join(lines, "\n")
}

func startAtHome(t *testing.T, m machine) {
	m.Run(t, printed(t, upAtHome), "ready in")
	m.Run(t, loadImages)
	m.Run(t, printed(t, "kubectl create deployment web --image=nginx",
		"kubectl expose deployment web --port=80 --type=LoadBalancer"))
	m.Await(t, printed(t, "kubectl get service web"), ` 192\.168\.3\.100 `)
	servesNginx(t, m)
}

func enableUnit(t *testing.T, m machine) {
	t.Helper()
	m.Run(t, printed(t, `printf 'SUDO_UID=%s\nSUDO_GID=%s\n' "$(id -u)" "$(id -g)" | sudo tee /etc/default/minato`,
		"sudo systemctl enable minato"))
}

func servesNginx(t *testing.T, m machine) {
	t.Helper()
	m.awaitPage(t, "Welcome to nginx!", "192.168.3.100")
	m.Await(t, "minato status")
}

// saver prints the id of a process of testdata/saver.yaml.
const saver = "pgrep -fx 'sleep 1001d'"

// savesData checks that the pod saver gets to run its hook and to save its data when stop ends it.
func savesData(t *testing.T, m machine, stop func()) {
	t.Helper()
	m.Await(t, saver)
	stop()
	m.Run(t, "cat /srv/saved; sudo rm /srv/saved", "^outside\nsaved\n$")
}

// rebootCleanly checks that systemd has neither to kill a unit nor to wait for a process that is left.
func rebootCleanly(t *testing.T, m machine, kernelArgs ...string) {
	t.Helper()
	start := time.Now()
	m.Reboot(t, kernelArgs...)
	t.Logf("the reboot took %v", time.Since(start).Round(time.Second))
	if _, left, waited := strings.Cut(m.Console(t), "Waiting for process"); waited {
		t.Errorf("the shutdown waited for processes%.100s", left)
	}
	log := m.Run(t, "sudo journalctl --boot=-1 _PID=1", "minato")
	t.Log(m.Run(t, "sudo journalctl --boot=-1 --output=cat --unit='minato-pods-*' --lines=20"))
	for line := range strings.Lines(log) {
		if strings.Contains(line, "timed out") {
			t.Error(line)
		}
	}
}

func rebootWithStubbornPod(t *testing.T, m machine) {
	m.Run(t, `k run stubborn --image=busybox --overrides='{"spec":{"terminationGracePeriodSeconds":3600}}' -- sleep 1003d`)
	m.Await(t, "pgrep -fx 'sleep 1003d'")
	savesData(t, m, func() { rebootCleanly(t, m) })
	servesNginx(t, m)
	m.Run(t, "k delete pod stubborn --grace-period=1")
}

func runOutOfMemory(t *testing.T, m machine) {
	const processes = "systemctl show -P MainPID minato; pgrep -f '^containerd --config'; " + saver + "; pgrep -o nginx"
	m.Await(t, "for p in $("+processes+"); do cat /proc/$p/oom_score_adj; done", "^-999\n-999\n-997\n1000\n$")
	m.unchanged(t, processes, func() {
		m.Run(t, `k run hog --image=busybox --restart=Never -- `+
			`sh -c 'for i in 1 2; do dd if=/dev/zero bs=1200M count=1 | sleep 1d & done; wait'`)
		m.Await(t, "sudo dmesg | grep 'Out of memory: Killed process'", `\(dd\)`)
		m.Await(t, "k get pod hog -o jsonpath={..terminated.exitCode}", "^137$")
		servesNginx(t, m)
	})
}

func stopAndUpdate(t *testing.T, m machine) {
	m.unchanged(t, saver+"; pgrep -o nginx", func() {
		m.Run(t, "sudo systemctl stop minato; sudo systemctl start minato")
		servesNginx(t, m)
		m.Run(t, "sudo dpkg --install /mnt/minato.deb; minato status; sudo systemctl restart minato")
		servesNginx(t, m)
		m.Run(t, "sudo systemctl isolate multi-user.target")
		servesNginx(t, m)
	})
	m.Run(t, "sudo readlink /proc/$(systemctl show -P MainPID minato)/exe", "^/usr/bin/minato\n$")
}

func cutPower(t *testing.T, m machine) {
	m.Run(t, "k create configmap last --from-literal=word=acknowledged")
	m.CutPower()
	m.PowerOn(t)
	servesNginx(t, m)
	m.Run(t, "k get configmap last -o jsonpath={.data.word}", "^acknowledged$")
}

// staysDown checks that systemd does not start the cluster again after `minato down` has had to kill its process.
func staysDown(t *testing.T, m machine) {
	m.unchanged(t, "sudo journalctl --boot --unit=minato | grep -c 'Started minato'", func() {
		// SIGSTOP would not do, because systemd sends SIGCONT. As soon as SIGTERM is pending, the process could end with
		// an error, so systemd must expect its end by then.
		m.Run(t, `pid=$(systemctl show -P MainPID minato) frozen=/sys/fs/cgroup/system.slice/minato.service/frozen
			sudo sh -ec "mkdir $frozen; echo $pid >$frozen/cgroup.procs; echo 1 >$frozen/cgroup.freeze"
			until grep -q 'frozen 1' $frozen/cgroup.events; do sleep 1; done
			sudo minato down --grace 0 &
			while grep -q '^ShdPnd:.*0...$' /proc/$pid/status; do sleep 1; done
			systemctl show -p ActiveState minato; wait $!`, "ActiveState=(deactivating|inactive|failed)")
		m.Await(t, "systemctl show -P ActiveState minato", "^(inactive|failed)\n$") // it is activating before a restart
	})
}

// stopFailingUnit checks that the commands which stop the cluster also cancel the unit's next attempt to start it.
func stopFailingUnit(t *testing.T, m machine) {
	const dropIn = "/run/systemd/system/minato.service.d/fail.conf"
	m.Run(t, `printf '[Service]\nUser=nobody\nRestartSec=1d\n' | sudo install -Dm644 /dev/stdin `+dropIn+
		"; sudo systemctl daemon-reload")
	for _, stop := range []string{"minato down", "minato delete", "dpkg --remove minato"} {
		m.Run(t, "sudo systemctl start minato")
		m.Await(t, "systemctl show -P SubState minato", "auto-restart")
		m.Run(t, "sudo minato delete --name other; systemctl show -P SubState minato", "auto-restart")
		m.Run(t, "sudo "+stop)
		m.Await(t, "systemctl show -P ActiveState minato", "^(inactive|failed)\n$")
	}
	m.Run(t, "sudo rm "+dropIn+"; sudo dpkg --install /mnt/minato.deb")
}

func remove(t *testing.T, m machine) {
	m.Run(t, "cp /usr/bin/minato .")
	savesData(t, m, func() { m.Run(t, "sudo dpkg --remove minato") })
	m.Run(t, `ps -o comm= -C minato,nginx,containerd-shim || true; sudo nft list tables; ip route show proto 77
		systemctl list-units --no-legend 'minato*'; find /sys/fs/cgroup /etc/systemd -name 'minato*'`, "^$")
	m.Run(t, "sudo ./minato delete; test ! -e /var/lib/minato", "instance minato deleted")
}

// A home server runs other programs too.
func TestHomeServer(t *testing.T) {
	steps := append([]step{{"start", func(t *testing.T, m machine) {
		m.Run(t, upAtHome, "ready in")
		m.Run(t, loadImages)
		m.create(t, "site.yaml")
		servesTheLAN(t, m)
	}}, {"hostNetwork", func(t *testing.T, m machine) {
		m.Run(t, `k run own --image=busybox --overrides='{"spec":{"hostNetwork":true}}' -- `+
			`sh -c 'hostname >/tmp/index.html; exec httpd -f -p 8081 -h /tmp'`)
		m.awaitPage(t, "box\n", guest.Addr+":8081")
		m.Run(t, "k delete pod own --grace-period=1")
	}}}, neighbours(true, servesTheLAN)...)
	onEach(t, amd64, []string{"busybox"}, append(steps,
		step{"Docker first, and no IPv6", startAfterDockerWithoutIPv6},
		step{"minato-agent there", runAgent})...)
}

// servesTheLAN waits until another computer reaches the load balancers, the NodePort and the Ingress of site.yaml.
func servesTheLAN(t *testing.T, m machine) {
	t.Helper()
	servesPods(t, m)
	m.awaitPage(t, "hello", "192.168.3.100", "192.168.3.120", guest.Addr+":30080", guest.Addr)
}

func startAfterDockerWithoutIPv6(t *testing.T, m machine) {
	rebootCleanly(t, m, "ipv6.disable=1")
	m.Run(t, "sudo systemctl start docker; sudo iptables -S FORWARD", "-P FORWARD DROP")
	m.Run(t, "sudo minato up --detach", "ready in")
	servesTheLAN(t, m)
	m.Run(t, "sudo minato delete")
	m.Run(t, "! sudo minato up --detach --ip-family dual", "boot without ipv6.disable=1")
	m.Run(t, "sudo minato up --detach --nodes 1", "ready in")
	m.Run(t, loadImages)
	m.create(t, "site.yaml")
	servesPods(t, m)
	m.Run(t, "sudo minato delete")
	dockerServes(t, m)
}

// TestUnderSystemd changes the nodes of a cluster that a unit runs, fails to replace it, and resolves its names with
// systemd-resolved.
func TestUnderSystemd(t *testing.T) {
	onEach(t, []guest.System{guest.Debian12}, []string{"busybox"}, step{"start", func(t *testing.T, m machine) {
		m.Run(t, "sudo minato up --detach --nodes 1 --lan-access --lan-zone home.arpa", "ready in")
		m.Run(t, loadImages)
		m.create(t, "site.yaml")
		enableUnit(t, m)
		m.Run(t, "sudo minato down; sudo systemctl start minato")
		servesPods(t, m)
	}}, step{"nodes", func(t *testing.T, m machine) {
		m.unchanged(t, "systemctl show minato -p MainPID -p NRestarts -p ActiveState; pgrep -f '^httpd'", func() {
			m.Run(t, "sudo minato node add; k get nodes -o name", "node/node2\n$")
			m.Run(t, "sudo minato node remove node2; k get nodes -o name", "removed\nnode/node1\n$")
		})
		servesPods(t, m)
	}}, step{"another path for the state", func(t *testing.T, m machine) {
		m.unchanged(t, "systemctl show minato -p MainPID; pgrep -f '^httpd'", func() {
			m.Run(t, "! sudo minato down --state-dir /var/lib/mistyped", "with its state in /var/lib/minato/")
			m.Run(t, "ln -s /var/lib/minato/minato link; ! sudo minato up --detach --state-dir link",
				"already running; stop it")
		})
	}}, step{"an upgrade that fails", func(t *testing.T, m machine) {
		m.unchanged(t, "pgrep -f '^httpd'", func() {
			m.Run(t, "sudo dpkg --install /mnt/minato.deb; ! sudo minato up --replace --detach --registry-port 22",
				"the previous binary runs the cluster again")
			servesPods(t, m)
		})
		rebootCleanly(t, m)
		servesPods(t, m)
	}}, step{"names", func(t *testing.T, m machine) {
		m.Run(t, `printf '[Resolve]\nDNS=192.168.3.33\nDomains=~home.arpa\n' | sudo tee /etc/systemd/resolved.conf
			sudo systemctl restart systemd-resolved; sudo ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf`)
		m.Await(t, "curl -sS --max-time 20 site.default.home.arpa "+outside, "^hello\noutside\n$")
		m.Run(t, "! resolvectl query new.example", "not found")
		m.Await(t, "k exec deploy/site -- timeout 20 wget -qO- site.default.home.arpa", "hello")
	}})
}
