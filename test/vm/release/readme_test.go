//go:build linux

package release_test

import (
	"testing"
	"time"

	"minato/test/kit/guest"
	"minato/test/kit/readme"
	"minato/test/kit/world"
)

func TestREADME(t *testing.T) {
	onEach(t, all, []string{"nginx"}, step{"commands", func(t *testing.T, m machine) {
		m.Run(t, "mkdir bin; ln -s /usr/bin/minato bin; sudo bin/minato up --detach", "ready in")
		m.Run(t, loadImages)
		readme.Follow(t, guest.Patience, func(line string) world.Result {
			out, err := m.Try("SUDO=sudo; " + line)
			t.Logf("%s: %v", line, err)
			return world.Result{Stdout: out, Err: err}
		})
	}})
}

// A laptop has the three nodes of the README, here with both IP families.
func TestLaptop(t *testing.T) {
	steps := []step{
		{"dual stack", startOnLaptop},
		{"logout", logOut},
		{"SCTP", useSCTP},
		{"stall", func(t *testing.T, m machine) { stall(t, m, servesTheLaptop) }},
	}
	steps = append(steps, neighbours(false, servesTheLaptop)...)
	onEach(t, amd64, []string{"busybox"}, append(steps, step{"reboot", func(t *testing.T, m machine) {
		m.create(t, "saver.yaml")
		savesData(t, m, func() { rebootCleanly(t, m) })
	}}, step{"minato-agent", runAgent})...)
}

func startOnLaptop(t *testing.T, m machine) {
	m.Run(t, "echo KillUserProcesses=yes | sudo tee -a /etc/systemd/logind.conf; sudo systemctl restart systemd-logind")
	m.Login(t)
	m.Run(t, "sudo minato up --detach --ip-family dual", "ready in")
	m.Run(t, loadImages)
	m.create(t, "site.yaml")
	servesTheLaptop(t, m)
}

// servesTheLaptop waits until the machine reaches the NodePort of each node and the load balancer in both families.
func servesTheLaptop(t *testing.T, m machine) {
	t.Helper()
	servesPods(t, m)
	m.Await(t, `read four six <<<$(k get service site -o jsonpath='{.status.loadBalancer.ingress[*].ip}')
		curl -sS --max-time 10 $four "[$six]" 172.30.0.1{1,2,3}:30080`, `^(hello\n){5}$`)
}

// servesPods waits until a pod reaches a Service and the outside by their names, and minato has no complaint.
func servesPods(t *testing.T, m machine) {
	t.Helper()
	m.Await(t, "k exec deploy/site -- timeout 20 wget -qO- http://site "+outside, "hello\noutside\n")
	m.Await(t, "minato status")
}

func logOut(t *testing.T, m machine) {
	m.unchanged(t, "pgrep -x minato; pgrep containerd; pgrep -f '^httpd'", func() {
		session := m.Run(t, "nohup sleep 1002d >/dev/null 2>&1 & printf $XDG_SESSION_ID")
		m.Login(t)
		m.Await(t, "! pgrep -fx 'sleep 1002d' && ! loginctl show-session "+session) // the logout has killed that process
	})
	servesTheLaptop(t, m)
}

func useSCTP(t *testing.T, m machine) {
	m.create(t, "sctp.yaml")
	m.Await(t, `read four six <<<$(k get service sctp -o jsonpath='{.status.loadBalancer.ingress[*].ip}')
		timeout 10 socat -u SCTP4:$four:9 -; timeout 10 socat -u "SCTP6:[$six]:9" -`, "^box\nbox\n$")
	m.Run(t, "k delete pod,service sctp")
}

// stall stops the whole machine for 10 s. No node, endpoint or announcement may change because of that.
func stall(t *testing.T, m machine, serves func(*testing.T, machine)) {
	m.unchanged(t, `k get nodes -o jsonpath='{..conditions[?(@.type=="Ready")].lastTransitionTime}'
		k get endpointslices -o jsonpath='{..generation}'
		k get events -A -o custom-columns=:.reason,:.count,:.message | { grep -E 'NotReady|nodeAssigned|Conflict' || true; } |
			tr -s ' '`, func() {
		m.Stall(t, 10*time.Second)
		time.Sleep(10 * time.Second) // longer than the controllers need to notice a failed node
		serves(t, m)
	})
	m.Run(t, "! { sudo cat /var/lib/minato/minato/minato.log; sudo journalctl -u minato; } | grep 'another machine'")
}
