//go:build linux

package release_test

import (
	"testing"

	"minato/test/kit/guest"
)

// patientFirewallCmd is firewall-cmd for an emulator, where a reload can outlast the 25 s that D-Bus waits for a reply.
// firewalld answers the next call when the reload has ended, and its state tells whether that has failed.
const patientFirewallCmd = `#!/bin/sh
[ "$1" = --reload ] || exec /usr/bin/firewall-cmd "$@"
for call in --reload $(yes -- --state | head -n 20); do
  out=$(/usr/bin/firewall-cmd $call 2>&1) && exit
  case $out in *'Did not receive a reply'*) ;; *) break;; esac
done
echo "$out"; exit 1
`

// neighbours returns steps that start and reload other programs which manage the network. serves waits until the
// cluster does its job. host says that the machine is the node, so that its firewall closes the Ingress ports too.
func neighbours(host bool, serves func(*testing.T, machine)) []step {
	after := func(t *testing.T, m machine, scripts ...string) {
		t.Helper()
		for _, script := range scripts {
			m.Run(t, script)
			serves(t, m)
		}
	}
	return []step{
		{"firewalld", func(t *testing.T, m machine) {
			m.Run(t, "sudo install /dev/stdin /usr/local/bin/firewall-cmd <<'END'\n"+patientFirewallCmd+"END")
			m.Run(t, "sudo systemctl start firewalld")
			m.Await(t, "sudo firewall-cmd --state")
			if host {
				followAdvice(t, m, "--add-source", "--add-port=80/tcp")
			} else {
				followAdvice(t, m, "--add-interface")
			}
			serves(t, m)
			after(t, m, "sudo firewall-cmd --reload", "sudo systemctl stop firewalld")
		}},
		{"ufw", func(t *testing.T, m machine) {
			m.Run(t, "sudo ufw allow 22/tcp; sudo ufw --force enable")
			if host {
				followAdvice(t, m, "ufw allow 80/tcp")
			}
			serves(t, m)
			after(t, m, "sudo ufw reload", "sudo ufw disable")
		}},
		{"Docker", func(t *testing.T, m machine) {
			after(t, m, "sudo systemctl start docker; sudo docker load --input /mnt/busybox.tar; "+startWebContainer,
				"sudo systemctl restart docker")
			dockerServes(t, m)
		}},
		{"systemd-resolved", func(t *testing.T, m machine) {
			after(t, m, `sudo systemctl enable --now systemd-resolved
				sudo ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf`, "sudo systemctl restart systemd-resolved")
			// This name is in no cache, so only the router can say that it does not exist.
			m.Await(t, "! k exec deploy/site -- nslookup -type=a new.example.", "NXDOMAIN")
		}},
		{"systemd-networkd", func(t *testing.T, m machine) { after(t, m, "sudo systemctl restart systemd-networkd") }},
		{"NetworkManager", func(t *testing.T, m machine) {
			after(t, m, `sudo systemctl mask --runtime --now systemd-networkd{.socket,}; sudo systemctl start NetworkManager
				sudo nmcli connection add type ethernet con-name lan ifname $(basename /sys/class/net/en*)
				sudo nmcli connection up lan`, "sudo nmcli general reload; sudo systemctl restart NetworkManager; nm-online")
		}},
	}
}

// followAdvice waits until `minato status` prints cures that match the patterns, and runs all its cures.
func followAdvice(t *testing.T, m machine, patterns ...string) {
	t.Helper()
	cures := m.Await(t, "minato status -v | sed -n 's/.*run: //p' | sort -u", patterns...)
	t.Log(cures)
	m.Run(t, "sudo sh -e <<'END'\n"+cures+"END")
}

const startWebContainer = `sudo docker run --detach --name web --restart always --stop-timeout 1 --publish 8080:80 \
	busybox sh -c 'echo docker >/tmp/index.html; exec httpd -f -h /tmp'`

func dockerServes(t *testing.T, m machine) {
	t.Helper()
	m.awaitPage(t, "docker", guest.Addr+":8080")
	m.Await(t, "sudo docker exec web timeout 20 wget -qO- http://"+guest.Router, "outside")
}
